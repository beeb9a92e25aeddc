"""Reads and writes text files specified on the command line. `-` means stdin."""

import sys
from typing import Any
lazy import json

from nomadpy.api_client.errors import CliError
lazy from nomadpy.hcl.text_files import read_text

MAX_MB = 256
"""The default limit, which only has to stop an endless input. It is twice a namespace's KV data, which `kv import` reads."""


def read_file(path: str, *, max_mb: int = 0) -> str:
    """Return the text of a file, or of stdin for `-`, detecting its encoding.

    max_mb: the size limit, or 0 for MAX_MB. Raises CliError with the file name and the cause.
    """
    name = "standard input" if path == "-" else path
    max_mb = max_mb or MAX_MB
    try:
        data = read_bytes(path, (max_mb << 20) + 1)
    except FileNotFoundError as cause:
        raise CliError(f"Cannot read {path}: no such file.") from cause
    except OSError as cause:
        raise CliError(f"Cannot read {path}: {cause.strerror}.") from cause
    if len(data) > max_mb << 20:
        raise CliError(f"{name} is larger than {max_mb} MiB. Check that it is the right file.")
    try:
        return read_text(data)
    except ValueError as problem:
        raise CliError(f"{name} {problem}.") from problem


def write_new(path: str, content: str) -> None:
    """Write a new file. Raises CliError if it already exists or cannot be written."""
    try:
        with open(path, "x", encoding="utf-8") as file:
            file.write(content)
    except FileExistsError as cause:
        raise CliError(f"{path} already exists. Choose a different file name.") from cause
    except OSError as cause:
        raise CliError(f"Cannot write {path}: {cause.strerror}") from cause


def read_json(text: str, name: str) -> dict[str, Any]:
    """Parse a JSON object, keeping numbers as written. `name` is used in errors.

    Raises CliError with the location of a syntax error, or for a duplicate key.
    """

    def once(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
        mapping = dict(pairs)
        if len(mapping) < len(pairs):
            keys = [key for key, _ in pairs]
            duplicate = next(key for key in keys if keys.count(key) > 1)
            raise CliError(f'{name}: "{duplicate}" is set more than once; remove the duplicate')
        return mapping

    try:
        raw = json.loads(text, object_pairs_hook=once, parse_int=Number, parse_float=Number)
    except ValueError as cause:
        raise CliError(f"{name} is not valid JSON: {cause}") from cause
    except RecursionError as cause:
        raise CliError(f"{name} is nested too deeply") from cause
    if not isinstance(raw, dict):
        raise CliError(f"{name} is not a JSON object")
    return raw


class Number(str):
    """A JSON number, kept as written."""

    __slots__ = ()

    @property
    def number(self) -> int | float:
        """Return the numeric value."""
        return int(self) if self.lstrip("-").isdigit() else float(self)


def with_numbers(value: Any) -> Any:
    """Convert the Number objects in a `read_json` result to numbers."""
    if isinstance(value, Number):
        return value.number
    if isinstance(value, dict):
        return {key: with_numbers(item) for key, item in value.items()}
    if isinstance(value, list):
        return [with_numbers(item) for item in value]
    return value


def read_bytes(path: str, size: int = -1) -> bytes:
    """Return up to `size` bytes of a file, or of standard input for `-`. Raises OSError."""
    if path == "-":
        # A caller of main() may have replaced stdin with a text stream.
        raw = getattr(sys.stdin, "buffer", None)
        return raw.read(size) if raw is not None else sys.stdin.read(size).encode()
    with open(path, "rb") as file:
        return file.read(size)


def read_job_text(path: str) -> str:
    """Like `read_file`, but with Nomad's error prefix."""
    try:
        return read_file(path)
    except CliError as error:
        raise CliError(f"Error getting job struct: {error}") from error
