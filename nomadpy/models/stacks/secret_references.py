"""References, which stand for a stack's stored variables in a deployment whose token cannot read them.

A reference has only lowercase letters and digits, so it passes through a conversion like any other value. The servers
replace it when they compare or store the result.
"""

import re
from collections.abc import Callable
from typing import NamedTuple

UNKNOWN = "\0"
"""Stands for a value that is set, but has no reference. No real value contains a null character."""

_PATTERN = re.compile(r"nomadpyref([sw])((?:[0-9a-f]{2}){1,512})x")
_SHELL_SYNTAX = re.compile(r"""[\s'"\\]""")


class Reference(NamedTuple):
    """An item of a variable. is_one_word: splitting a command into words would leave its value as it is."""

    path: str
    name: str
    is_one_word: bool


def reference_to(path: str, name: str, value: str) -> str:
    """Return the text that stands for an item. An empty value stays empty, because defaults depend on that."""
    kind = "s" if _SHELL_SYNTAX.search(value) else "w"
    return value and f"nomadpyref{kind}{f'{path}:{name}'.encode().hex()}x"


def references_in(text: str) -> list[Reference]:
    """Return the references in a text."""
    return [_reference(match) for match in _PATTERN.finditer(text)]


def expand(text: str, value_of: Callable[[Reference], str]) -> str:
    """Replace the references in a text."""
    return _PATTERN.sub(lambda match: value_of(_reference(match)), text)


def _reference(match: re.Match[str]) -> Reference:
    path, _, name = bytes.fromhex(match[2]).decode(errors="replace").partition(":")
    return Reference(path, name, match[1] == "w")
