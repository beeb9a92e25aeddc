"""Values that behave like Go's typed maps, structs and times."""

from typing import Any

from gotime.go import Time

from nomadpy.jobspec.template.engine import INVALID, UNTYPED_NIL, TemplateExecutionError
from nomadpy.runtime.units import SECOND


def is_nil(value: Any) -> bool:
    """Whether this is one of the template library's forms of a missing value."""
    return value is None or value is INVALID or value is UNTYPED_NIL


class StringMap(dict[str, Any]):
    """A map that returns a zero value for missing keys.

    If `strict` is set, `.key` fails for a missing key, but `index` never does.
    """

    zero: Any = ""
    strict = False

    def __gotemplate_lookup__(self, name: str) -> Any:
        return self[name] if self.strict else self.get(name, self.zero)


class Fields(dict[str, Any]):
    """A struct. Accessing an unknown field is an error."""

    def __gotemplate_lookup__(self, name: str) -> Any:
        if name not in self:
            raise TemplateExecutionError(f"unknown field {name!r}; available: {', '.join(self)}")
        return self[name]


class JsonNumber(str):
    """Go's `json.Number`, which Vault's responses use: text in a template, but a number in JSON and YAML."""

    __slots__ = ()


class Moment(str):
    """A time in UTC, with the common methods of Go's `time.Time`."""

    __slots__ = ("_time",)
    _time: Time

    def __new__(cls, nanoseconds: int) -> Moment:
        """nanoseconds: the time since the Unix epoch."""
        time = Time.from_unix(*divmod(nanoseconds, SECOND)).utc()
        timestamp = super().__new__(cls, time.format("2006-01-02 15:04:05.999999999 -0700 MST"))
        timestamp._time = time
        return timestamp

    def __gotemplate_lookup__(self, name: str) -> Any:
        time = self._time
        members = Fields(
            Time=self,
            UTC=self,
            String=str(self),
            Format=time.format,
            Year=time.year,
            Day=time.day,
            Hour=time.hour,
            Minute=time.minute,
            Second=time.second,
            Unix=time.unix_seconds,
            UnixMilli=time.unix_milliseconds,
            UnixNano=time.unix_nanoseconds,
        )
        return members.__gotemplate_lookup__(name)
