"""Parse what a caller sets for a run, from JSON or from a form. Bad input raises InvalidRequestError or TooLargeError."""

from collections.abc import Iterable, Mapping
from typing import Any, Self
from urllib.parse import parse_qsl

import msgspec

from nomadpy.api import multipart
from nomadpy.hcl.durations import duration_or_none
from nomadpy.models import gotime
from nomadpy.models.jobs.run import RunRequest
from nomadpy.models.jobs.run_files import MAX_FILES
from nomadpy.models.jobs.run_outputs import RunOutput, parse_output
from nomadpy.runtime.errors import InvalidRequestError, TooLargeError

MAX_BODY_BYTES = 128 << 10
MAX_FIELDS = 256
FILE_FIELD = "input"
SOURCES_FIELD = "InputsFrom"
_FIELDS = (*RunRequest.__struct_encode_fields__, SOURCES_FIELD)
_DURATIONS = ("TimeLimit", "StartWithin")
_TEXT_SETTINGS = ("Payload", "NotBefore", *_DURATIONS)


def parse_request(fields: dict[str, Any]) -> RunRequest:
    """Convert a body's fields, other than SOURCES_FIELD. An error names the one that is wrong."""
    reject_unknown("field", fields, _FIELDS)
    for name, value in fields.items():
        if isinstance(value, str) and name in _DURATIONS:
            if (duration_ns := duration_or_none(value)) is None:
                raise InvalidRequestError(f'{name} must be a duration such as "90s" or "2h"')
            fields = fields | {name: duration_ns}
        elif isinstance(value, str) and name == "NotBefore":
            fields = fields | {name: _time_ns(name, value)}
        elif isinstance(value, int) and value.bit_length() > 63:
            raise InvalidRequestError(f"{name} is out of range")
    try:
        return msgspec.convert(fields, RunRequest)
    except ValueError as error:
        raise InvalidRequestError(f"the request is invalid: {error}") from error


def _time_ns(name: str, text: str) -> int:
    try:
        time_ns = int(text) if text.isdecimal() else gotime.to_ns(text)
    except ValueError, TypeError, OverflowError:
        time_ns = 0
    if not 0 < time_ns < 1 << 63:
        raise InvalidRequestError(f'{name} must be a time such as "2030-01-31T09:00:00Z"')
    return time_ns


def parse_sources(value: object) -> tuple[RunOutput, ...]:
    """Convert the JSON value of SOURCES_FIELD."""
    try:
        return msgspec.convert(value, tuple[RunOutput, ...] | None) or ()
    except ValueError as error:
        raise InvalidRequestError(
            f'{SOURCES_FIELD} must be a list such as [{{"Run": "ID", "Output": "a.txt"}}]: {str(error)[:200]}'
        ) from error


def reject_unknown(noun: str, names: Iterable[str], known: tuple[str, ...]) -> None:
    """Raise an error for the first name that is not known."""
    for name in names:
        if name not in known:
            raise InvalidRequestError(f"unknown {noun} {name[:64]!r}; use {', '.join(known)}")


def is_plain_form(headers: Mapping[str, str], body: bytes) -> bool:
    """Whether a body is a URL-encoded form. `curl -d` sends JSON with the same content type."""
    content_type = headers.get("Content-Type", "").lower()
    return (
        content_type.startswith("application/x-www-form-urlencoded")
        and b"=" in body
        and not body.lstrip().startswith((b"{", b"[", b"'", b'"'))
    )


class Form:
    """A form's text fields. Those named like the fields of the JSON body are settings, and the rest are metadata."""

    def __init__(self) -> None:
        self.values: dict[str, str] = {}
        self.sources: tuple[RunOutput, ...] = ()
        self._fields = 0
        self._size = 0

    @classmethod
    def from_urlencoded(cls, body: bytes) -> Self:
        """Parse a whole URL-encoded form."""
        try:
            pairs = parse_qsl(body.decode(), keep_blank_values=True, errors="strict")
        except UnicodeDecodeError as cause:
            raise InvalidRequestError("the form must be encoded as UTF-8") from cause
        form = cls()
        for name, text in pairs:
            if name == multipart.CHARSET_FIELD:
                multipart.check_charset(text.encode())
            else:
                form._add(name, text)
        return form

    async def add_part(self, part: multipart.Part) -> None:
        """Read a text field of a multipart form."""
        label = repr(part.name[:64])
        # Generated clients send an object as a file.
        if part.filename is not None and part.name not in ("Meta", SOURCES_FIELD):
            raise InvalidRequestError(f'field {label} has a file; send each file as "{FILE_FIELD}"')
        data = bytearray()
        while chunk := await part.read():
            data += chunk
            self._size += len(chunk)
            if self._size > MAX_BODY_BYTES:
                raise TooLargeError(
                    f"the text fields exceed {MAX_BODY_BYTES} bytes; send {label} as a file, with a file name"
                )
        try:
            text = data.decode()
        except UnicodeDecodeError as cause:
            raise InvalidRequestError(
                f"field {label} is not UTF-8; send it as a file, with a file name"
            ) from cause
        self._add(part.name, text)

    def _add(self, name: str, text: str) -> None:
        if name in self.values:
            raise InvalidRequestError(f"field {name[:64]!r} appears twice")
        self._fields += 1
        if self._fields > MAX_FIELDS:
            raise TooLargeError(f"the form has more than {MAX_FIELDS} text fields")
        if name != SOURCES_FIELD:
            self.values[name] = text
            return
        is_json = text.lstrip().startswith("[")
        self.sources += parse_sources(_setting(name, text)) if is_json else (parse_output(text),)
        if len(self.sources) > MAX_FILES:
            raise TooLargeError(f"{SOURCES_FIELD} has more than {MAX_FILES} entries")

    def request(self) -> RunRequest:
        """Return the settings and metadata so far. A browser sends a setting that was left blank as empty text."""
        settings = {
            name: _setting(name, text)
            for name, text in self.values.items()
            if name in _FIELDS and text
        }
        meta = {name: text for name, text in self.values.items() if name not in _FIELDS}
        if meta and "Meta" in settings:
            raise InvalidRequestError(
                f"field {min(meta)[:64]!r} must be part of Meta, since the form has that field"
            )
        return parse_request({"Meta": meta} | settings)


def _setting(name: str, text: str) -> Any:
    if name in _TEXT_SETTINGS:
        return text
    try:
        return msgspec.json.decode(text)
    except (ValueError, RecursionError) as cause:
        expected = {"Meta": "a JSON object", SOURCES_FIELD: "a JSON array"}.get(name, "a number")
        raise InvalidRequestError(f"{name} must be {expected}") from cause
