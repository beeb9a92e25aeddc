"""Go-style flag parsing (-name value, -name=value, --name, -switch=false), with flags allowed anywhere on the line.

argparse and click read `-json` as a group of short flags and do not support `-switch=false`, which would break scripts
written for Nomad. Nothing after `--` is a flag. For a command that runs another command, such as `alloc exec`, flag
parsing stops after its own operands.
"""

import re
from collections.abc import Sequence
from typing import Any, NamedTuple

from nomadpy.api_client.errors import UsageError

_NUMBER = re.compile(r"-\d+(\.\d+)?")
_TRUE = frozenset({"1", "t", "T", "TRUE", "true", "True"})
_FALSE = frozenset({"0", "f", "F", "FALSE", "false", "False"})


class UnknownFlagError(UsageError):
    """The command has no such flag."""

    def __init__(self, flag: str, near: str) -> None:
        super().__init__(f"flag provided but not defined: -{flag}{near}")
        self.flag = flag


class Flag(NamedTuple):
    """A flag definition. `kind` is switch, text, number, or many (repeatable). `value` is the placeholder in help.

    With `may_be_empty`, an empty number counts as unset, so that a script can pass an optional variable.
    """

    name: str
    help: str
    kind: str = "switch"
    value: str = ""
    may_be_empty: bool = False


def text(name: str, help_: str, value: str = "value") -> Flag:
    """Define a string flag."""
    return Flag(name, help_, "text", value)


def number(name: str, help_: str, value: str = "number", *, may_be_empty: bool = False) -> Flag:
    """Define an integer flag."""
    return Flag(name, help_, "number", value, may_be_empty)


def many(name: str, help_: str, value: str = "value") -> Flag:
    """Define a repeatable string flag."""
    return Flag(name, help_, "many", value)


class Options:
    """Parsed flag values. Unset flags read as False, "", None, or []."""

    def __init__(self, given: dict[str, Any]) -> None:
        self.given = given

    def on(self, name: str) -> bool:
        """Return a boolean flag's value."""
        return bool(self.given.get(name, False))

    def text(self, name: str, default: str = "") -> str:
        """Return a string flag's value."""
        return str(self.given.get(name, default))

    def number(self, name: str) -> int | None:
        """Return an integer flag's value, or None if it is not set."""
        value = self.given.get(name)
        return value if isinstance(value, int) else None

    def many(self, name: str) -> list[str]:
        """Return a repeatable flag's values."""
        return list(self.given.get(name, []))


def parse(
    flags: Sequence[Flag], line: Sequence[str], *, flags_end_after: int | None = None
) -> tuple[Options, list[str]]:
    """Split a command line into flags and operands. Raises UsageError for an invalid flag.

    After `flags_end_after` operands, the rest of the line is passed through unparsed.
    """
    known = {flag.name: flag for flag in flags}
    values: dict[str, Any] = {}
    operands: list[str] = []
    rest = list(line)
    while rest:
        word = rest.pop(0)
        if word == "--":
            operands += rest
            break
        if flags_end_after is not None and len(operands) >= flags_end_after:
            operands += [word, *rest]
            break
        if not word.startswith("-") or word == "-":
            operands.append(word)
            continue
        name, equals, value = word.lstrip("-").partition("=")
        flag = known.get(name)
        if flag is None:
            if _NUMBER.fullmatch(word):
                operands.append(word)
                continue
            if word in ("-it", "-ti") and known.keys() >= {"i", "t"}:
                rest[:0] = ["-i", "-t"]
                continue
            raise UnknownFlagError(name, _suggestion(name, known))
        if flag.kind == "switch":
            values[name] = _switch(name, value) if equals else True
            continue
        if not equals:
            if not rest:
                raise UsageError(f"flag needs an argument: -{name}")
            value = rest.pop(0)
        if flag.may_be_empty and not value:
            values.pop(name, None)
        elif flag.kind == "number":
            if not re.fullmatch(r"[+-]?\d{1,18}", value):
                raise UsageError(f'invalid value "{value}" for flag -{name}: must be an integer')
            values[name] = int(value)
        elif flag.kind == "many":
            values.setdefault(name, []).append(value)
        else:
            values[name] = value
    return Options(values), operands


def help_lines(flags: Sequence[Flag]) -> list[str]:
    """Format flags for help text."""
    lines: list[str] = []
    for flag in sorted(flags):
        value = f"=<{flag.value}>" if flag.value else ""
        lines += [f"  -{flag.name}{value}", *wrapped(flag.help, indent=6), ""]
    return lines


def wrapped(paragraph: str, indent: int) -> list[str]:
    """Wrap a paragraph of help text to 80 columns without splitting flags or paths."""
    import textwrap  # imported only for help

    lines = textwrap.wrap(paragraph, 80 - indent, break_long_words=False, break_on_hyphens=False)
    return [" " * indent + line for line in lines]


def _switch(name: str, value: str) -> bool:
    if value in _TRUE:
        return True
    if value in _FALSE:
        return False
    raise UsageError(f'invalid boolean value "{value}" for -{name}: use true or false')


def _suggestion(name: str, known: dict[str, Flag]) -> str:
    import difflib  # imported only on the error path

    close = difflib.get_close_matches(name, known, n=1)
    return f" (did you mean -{close[0]}?)" if close else ""
