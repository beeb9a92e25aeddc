"""Read and write text files that a user names on the command line; `-` is standard input."""

from __future__ import annotations

import sys
from typing import Any

from nomadpy.cli.errors import CliError
from nomadpy.printable import one_line


def read_file(path: str) -> str:
    """The text of a file, or of standard input for `-`, in any encoding that says what it is.

    Raises CliError that names the file and what to do.
    """
    from nomadpy.hcl.text_files import read_text

    name = "standard input" if path == "-" else path
    try:
        data = read_bytes(path)
    except FileNotFoundError as cause:
        raise CliError(f"{path} cannot be read: there is no file of this name.") from cause
    except OSError as cause:
        raise CliError(f"{path} cannot be read: {cause.strerror}.") from cause
    try:
        return read_text(data)
    except ValueError as fault:
        raise CliError(f"{name} {fault}.") from fault


def write_new(path: str, content: str) -> None:
    """Write a file that does not exist yet. Raises CliError that names it and what to do."""
    try:
        with open(path, "x", encoding="utf-8") as file:
            file.write(content)
    except FileExistsError as cause:
        raise CliError(f"{path} exists already; name another file") from cause
    except OSError as cause:
        raise CliError(f"{path} cannot be written: {cause.strerror}") from cause


def read_json(text: str, name: str) -> dict[str, Any]:
    """The object that a JSON text holds; numbers are text as it was typed. name: for errors.

    Raises CliError that says where it is wrong, also for a key that stands twice.
    """
    import json

    def once(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
        found = dict(pairs)
        if len(found) < len(pairs):
            keys = [key for key, _ in pairs]
            again = next(key for key in keys if keys.count(key) > 1)
            raise CliError(f'{name}: "{again}" is given twice; keep one of them')
        return found

    try:
        raw = json.loads(text, object_pairs_hook=once, parse_int=Number, parse_float=Number)
    except ValueError as cause:
        raise CliError(f"{name} is not JSON: {cause}") from cause
    except RecursionError as cause:
        raise CliError(f"{name} is nested too deeply") from cause
    if not isinstance(raw, dict):
        raise CliError(f"{name} is not a JSON object")
    return raw


class Number(str):
    """A number of a JSON text as it was typed."""

    __slots__ = ()

    @property
    def number(self) -> int | float:
        """What it stands for."""
        return int(self) if self.lstrip("-").isdigit() else float(self)


def with_numbers(value: Any) -> Any:
    """A value of `read_json` as JSON has it, with real numbers."""
    if isinstance(value, Number):
        return value.number
    if isinstance(value, dict):
        return {key: with_numbers(item) for key, item in value.items()}
    if isinstance(value, list):
        return [with_numbers(item) for item in value]
    return value


def agreed(question: str) -> bool:
    """Whether the user says yes; the end of standard input is a no."""
    try:
        reply = input(f"{one_line(question)} [y/N] ")
    except EOFError:
        return False
    return reply.strip() in ("y", "Y", "yes")


def read_bytes(path: str) -> bytes:
    """The bytes of a file, or of standard input for `-`. Raises OSError."""
    if path == "-":
        # Whoever calls main() may have put a text in place of standard input.
        raw = getattr(sys.stdin, "buffer", None)
        return raw.read() if raw is not None else sys.stdin.read().encode()
    with open(path, "rb") as file:
        return file.read()


def read_job_text(path: str) -> str:
    """As `read_file`, with Nomad's words before an error."""
    try:
        return read_file(path)
    except CliError as error:
        raise CliError(f"Error getting job struct: {error}") from error
