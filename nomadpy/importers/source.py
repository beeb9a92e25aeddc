"""The fields of an imported file.

Each field tracks whether it was read, so that the report can list the unread ones.
"""

import re
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from nomadpy.hcl.durations import parse_duration
from nomadpy.jobspec.parsing.document import Items, Node, Scalar
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.runtime.units import SECOND

BLOCKER = "blocker"
"""The kind of remark for a difference that can affect an application's data, its access or whether it works."""
MAX_NUMBER = 2**31 - 1
_NUMBER = re.compile(r"[-+]?(\d{1,18}(\.\d*)?|\.\d+)([eE][-+]?\d{1,2})?", re.ASCII)
_UNWRITABLE = re.compile("[\0\ud800-\udfff]")
_FLAGS = {"true": True, "yes": True, "on": True, "false": False, "no": False, "off": False}


class Lookup(NamedTuple):
    """A reference to a variable. value: None if it is not set. default: what it then expands to, if that is known."""

    name: str
    value: str | None
    default: str | None = None


class Field:
    """A value and its source position. Scalars keep their original text, so `1.10`, `no`, and `22:22` are not reinterpreted.

    A missing or null field is falsy, and its accessors return their default. All accessors raise
    InvalidRequestError on bad input.
    """

    def __init__(
        self, value: str | list[Field] | dict[str, Field] | None, file: str, line: int, path: str
    ) -> None:
        self.value = value
        self.file = file
        self.line = line
        self.path = path
        self.read = False
        """Whether it is accounted for, with all that it holds."""
        self.asked: set[str] = set()
        """The keys that were looked for in it."""
        self.tag = ""
        """Its custom YAML tag, such as `!override`."""
        self.has_variables = False
        """Whether its text in the file refers to variables."""
        self.written = value if isinstance(value, str) else ""
        """Its text before variables are substituted."""
        self.is_unquoted = False
        self.lookups: list[Lookup] = []
        self.remarks: list[tuple[str, str]] = []
        if isinstance(value, str) and _UNWRITABLE.search(value):
            raise self.error("contains a null character or an unpaired surrogate")

    def __bool__(self) -> bool:
        return self.value is not None

    def __getitem__(self, key: str) -> Field:
        self.asked.add(key)
        child = self.entries().get(key)
        return Field(None, self.file, self.line, below(self.path, key)) if child is None else child

    def __iter__(self) -> Iterator[Field]:
        if self.value is not None and not isinstance(self.value, list):
            raise self.error("must be a list")
        return iter(self.value or ())

    @property
    def is_text(self) -> bool:
        """Whether the field is a scalar."""
        return isinstance(self.value, str)

    @property
    def is_list(self) -> bool:
        return isinstance(self.value, list)

    def entries(self) -> dict[str, Field]:
        """The fields of a map."""
        if self.value is not None and not isinstance(self.value, dict):
            raise self.error("must be a map of keys and values")
        return {} if self.value is None else self.value

    def each(self) -> list[Field]:
        """Return a list's items. A single value counts as a list of one."""
        return list(self) if self.is_list or not self else [self]

    def children(self) -> list[Field]:
        """Return the items of a list or the values of a map."""
        return [] if self.is_text else list(self if self.is_list else self.entries().values())

    def walk(self) -> Iterator[Field]:
        """Yield this field and its descendants."""
        yield self
        for child in self.children():
            yield from child.walk()

    # -- values -----------------------------------------------------------------------------------

    def text(self, default: str = "") -> str:
        """Return the value's original text."""
        if self.value is not None and not isinstance(self.value, str):
            raise self.error("must be a single value, not a list or map")
        self.read = True
        return default if self.value is None else self.value

    def required(self) -> str:
        """Return a required string."""
        if not self.text():
            raise self.error("is missing")
        return self.text()

    def texts(self) -> list[str]:
        """Return a list of strings. A single string is also accepted."""
        return [item.text() for item in self.each()]

    def mapping(self) -> dict[str, str]:
        """Return a map of strings."""
        return {key: item.text() for key, item in self.entries().items()}

    def number(self, default: float = 0, *, least: int = 0, most: int = MAX_NUMBER) -> float:
        """Return a number, which may be quoted."""
        if not self:
            return default
        text = self.text().strip()
        if not _NUMBER.fullmatch(text) or not least <= float(text) <= most:
            raise self.invalid(f"a number from {least} to {most}")
        return float(text)

    def integer(self, default: int = 0, *, least: int = 0, most: int = MAX_NUMBER) -> int:
        """Return an integer."""
        value = self.number(default, least=least, most=most)
        if value != int(value):
            raise self.invalid("a whole number")
        return int(value)

    def port(self, default: int = 0) -> int:
        """Return a port number."""
        return self.integer(default, most=65535)

    def seconds(self, default: float = 0) -> float:
        """Parse a Go duration."""
        try:
            return parse_duration(self.text().strip()) / SECOND if self else default
        except ValueError as cause:
            raise self.invalid("a duration such as 30s or 1m30s") from cause

    def file_mode(self, default: int) -> int:
        """Parse file permissions: octal with a leading 0 or 0o, and otherwise decimal, as in JSON."""
        if match := re.fullmatch(r"0o?([0-7]{1,4})", self.text()):
            return int(match[1], 8)
        return self.integer(default, most=0o777)

    def flag(self, default: bool = False) -> bool:
        """Parse a boolean in any YAML spelling."""
        return self.choice(_FLAGS, default)

    def choice[T](self, meanings: Mapping[str, T], default: T) -> T:
        """Look up the value among the choices, ignoring case."""
        if not self.text():
            return default
        for word, meaning in meanings.items():
            if word.lower() == self.text().strip().lower():
                return meaning
        raise self.invalid(f"one of {', '.join(meanings)}")

    # -- the report -------------------------------------------------------------------------------

    def skip(self, reason: str) -> None:
        """If the field is present, report it as not imported, which stops a deployment."""
        self.read = True
        if self:
            self.remarks.append(("not taken", reason))

    def differs(self, how: str) -> None:
        """If the field is present, report that it is imported with a harmless difference."""
        if self:
            self.remarks.append(("differs", how))

    def blocks(self, how: str) -> None:
        """Like `differs`, for a difference that is not harmless, and therefore stops a deployment."""
        if self:
            self.remarks.append((BLOCKER, how))

    def approximate(self, how: str) -> None:
        """Like `differs`, for a field whose value is not needed."""
        self.read = True
        self.differs(how)

    def omit(self, reason: str) -> None:
        """If the field is present, report that it is left out with no effect on what runs."""
        self.read = True
        if self:
            self.remarks.append(("skipped", reason))

    def ignore(self, *keys: str) -> None:
        """Mark keys that have no effect, such as a status or a format version, as read."""
        for key in keys:
            self[key].read = True

    def accept(self, **usual: str) -> None:
        """Mark keys as read if their value matches nomadpy's behavior. Other values stay in the report."""
        for key, value in usual.items():
            if str(self[key].value).lower() == value.lower():
                self[key].read = True

    def error(self, what: str) -> InvalidRequestError:
        """Return an error at this position. what: the rest of a sentence that begins with the field's path."""
        return InvalidRequestError(f"{self.place}: {self.path or 'the document'} {what}")

    def invalid(self, expected: str) -> InvalidRequestError:
        """Return an error that quotes the value. Do not use it for fields that may hold a secret."""
        return self.error(f'must be {expected}, not "{self.text()[:80]}"')

    @property
    def place(self) -> str:
        """The position, as FILE:LINE."""
        return f"{self.file}:{self.line}" if self.line else self.file


def below(path: str, key: str) -> str:
    """The path of a key in the map at `path`."""
    return f"{path}.{key}" if path else key


def field_of(node: Node, file: str, path: str = "", line: int = 0) -> Field:
    """The fields of a JSON or YAML document."""
    line = line or node.place.line
    if isinstance(node, Scalar):
        return Field(None if node.value is None else node.text, file, line, path)
    if isinstance(node, Items):
        items = [field_of(item, file, f"{path}[{at}]") for at, item in enumerate(node.items)]
        return Field(items, file, line, path)
    entries: dict[str, Field] = {}
    for entry in node.entries:
        key = Field(entry.key, file, entry.place.line, path).text()
        earlier = entries.get(key)
        entries[key] = field_of(entry.node, file, below(path, key), entry.place.line)
        if earlier is not None and _contents(earlier) != _contents(entries[key]):
            entries[key].differs(f"this value replaces another one on line {earlier.line}")
        entries[key].tag = entry.tag
        entries[key].is_unquoted = isinstance(entry.node, Scalar) and entry.node.is_unquoted
    return Field(entries, file, line, path)


def _contents(field: Field) -> dict[str, str]:
    return {part.path: part.written for part in field.walk()}
