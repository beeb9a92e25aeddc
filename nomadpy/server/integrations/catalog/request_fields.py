"""Read the fields of a JSON request body by Consul's rules. Pure. Invalid fields raise InvalidRequestError."""

from collections.abc import Iterable
from typing import Any, NoReturn

from nomadpy.hcl.durations import go_quote, parse_duration
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.runtime.units import SECOND

MAX_NAME = 255
MAX_DURATION_S = 366 * 86_400.0


class Fields:
    """A JSON object. As in Consul, keys ignore case and underscores, and null means absent."""

    def __init__(self, raw: object, what: str) -> None:
        if not isinstance(raw, dict):
            fail(f"{what} must be a JSON object")
        self._raw = {_folded(key): (key, value) for key, value in raw.items()}
        self._label = what

    def __bool__(self) -> bool:
        return any(_is_set(value) for _, value in self._raw.values())

    def take[T](self, name: str, kind: type[T]) -> T:
        """Remove a field and return it, or the empty value of its type."""
        _, value = self._raw.pop(_folded(name), (name, None))
        if value is not None and type(value) is not kind:
            fail(f"{self._label}.{name} must be {_KINDS[kind]}")
        return kind() if value is None else value

    def text(self, name: str) -> str:
        """Take a short, printable string."""
        value = self.take(name, str)
        if len(value) > MAX_NAME or not value.isprintable():
            fail(f"{self._label}.{name} must be at most {MAX_NAME} printable characters")
        return value

    def part(self, name: str) -> Fields:
        """Take a nested object."""
        return Fields(self.take(name, dict), name)

    def seconds(self, name: str) -> float:
        """Take a duration, given as text or in nanoseconds."""
        _, value = self._raw.pop(_folded(name), (name, None))
        try:
            nanoseconds = parse_duration(value) if value and type(value) is str else value or 0
        except ValueError as error:
            fail(f"{self._label}.{name}: {error}")
        if type(nanoseconds) is not int or not 0 <= nanoseconds <= MAX_DURATION_S * SECOND:
            fail(f'{self._label}.{name} must be a duration of up to a year, such as "30s"')
        return nanoseconds / SECOND

    def first_set(self, names: Iterable[str]) -> str:
        """Return the first of these fields that has a value, or ""."""
        return next(
            (name for name in names if _is_set(self._raw.get(_folded(name), ("", ""))[1])), ""
        )

    def finish(self, *ignored: str) -> None:
        """Reject any remaining field that is set. Clients send many with empty values."""
        skipped = {_folded(name) for name in (*ignored, "CreateIndex", "ModifyIndex")}
        for folded, (key, value) in self._raw.items():
            if _is_set(value) and folded not in skipped:
                fail(f"{self._label} field {go_quote(key[:64])} is not supported; remove it")


_KINDS: dict[type, str] = {
    str: "a string",
    int: "an integer",
    bool: "true or false",
    list: "a list",
    dict: "an object",
}


def _folded(key: str) -> str:
    return key.replace("_", "").lower()


def _is_set(value: Any, depth: int = 4) -> bool:
    if isinstance(value, dict) and depth:
        return any(_is_set(item, depth - 1) for item in value.values())
    return bool(value) and value != "0s"


def fail(message: str) -> NoReturn:
    """Reject the request."""
    raise InvalidRequestError(message)
