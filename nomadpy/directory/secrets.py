"""References to secrets, and the file that supplies their values. No error quotes a value."""

import json
import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from nomadpy.api_client.errors import CliError
from nomadpy.local.text_input import read_file

_NAME = r"[A-Za-z_][A-Za-z0-9_]{0,127}"
_REFERENCE = re.compile(rf"\$\{{secret\.({_NAME})\}}")
_MAX_FILE_MB = 4


@dataclass(frozen=True)
class Reference:
    """`${secret.NAME}`."""

    name: str

    def __str__(self) -> str:
        return f"${{secret.{self.name}}}"


def reference(value: Any) -> Reference:
    """Read a field that holds a secret. Raises ValueError for a literal one, which must not be committed."""
    if isinstance(value, str) and (match := _REFERENCE.fullmatch(value)):
        return Reference(match[1])
    raise ValueError('a reference such as "${secret.NAME}", whose value comes from -secrets')


def text_or_reference(value: str) -> str | Reference:
    """Read a value that may be secret. Raises ValueError if a reference is only a part of it."""
    return reference(value) if "${secret." in value else value


def references_in(value: Any, path: str = "") -> Iterator[tuple[str, Reference]]:
    """Yield each reference in an object, with its dotted path."""
    if isinstance(value, Reference):
        yield path, value
    elif isinstance(value, dict):
        for key, item in value.items():
            yield from references_in(item, f"{path}.{key}" if path else key)


def literal_items(items: Mapping[str, str | Reference]) -> dict[str, str]:
    """Return the items of a variable whose values are in the directory."""
    return {name: value for name, value in items.items() if isinstance(value, str)}


def resolved(value: Any, look_up: Callable[[str], str | None]) -> Any:
    """Return a copy of an object in which `look_up` has replaced each reference."""
    if isinstance(value, Reference):
        return look_up(value.name)
    if isinstance(value, dict):
        return {key: resolved(item, look_up) for key, item in value.items()}
    return value


def read_secrets(path: str) -> Mapping[str, str]:
    """Read a JSON object of strings, or lines of NAME=VALUE. Raises CliError.

    Nothing in a value is interpreted, because passwords contain quotes, dollar signs and number signs. An empty value counts
    as missing, because that is what a CI system supplies for a secret that it does not have.
    """
    text, source = read_file(path, max_mb=_MAX_FILE_MB), "standard input" if path == "-" else path
    values = (
        _from_json(text, source) if text.lstrip().startswith("{") else _from_lines(text, source)
    )
    return {name: value for name, value in values.items() if value}


def _from_json(text: str, source: str) -> dict[str, str]:
    try:
        values: dict[str, str] = json.loads(text)
    except ValueError, RecursionError:
        raise CliError(f"{source} starts with a brace, but is not valid JSON.") from None
    if not all(isinstance(value, str) for value in values.values()):
        raise CliError(f"Every value in {source} must be a string.")
    return values


def _from_lines(text: str, source: str) -> dict[str, str]:
    values: dict[str, str] = {}
    for number, line in enumerate(re.split(r"\r?\n", text), start=1):
        if not line.strip() or line.lstrip().startswith("#"):
            continue
        name, equals, value = line.partition("=")
        if not (equals and re.fullmatch(_NAME, name)):
            raise CliError(
                f"{source}:{number}: expected NAME=VALUE. For a value with several lines, use a JSON object."
            )
        if re.fullmatch(r"""(["']).*\1""", value):
            raise CliError(
                f"{source}:{number}: values are taken literally, so remove the quotes. To keep them, use a JSON object."
            )
        if name in values:
            raise CliError(f"{source}:{number}: this name has already been set. Remove one line.")
        values[name] = value
    return values
