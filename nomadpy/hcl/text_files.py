"""Decode text files, handling byte order marks, UTF-16, and any line endings.

Job files, configuration files, and specifications are all read through this module.
"""

from __future__ import annotations

import codecs

_MARKS = (
    # UTF-32's little-endian mark begins with that of UTF-16.
    (codecs.BOM_UTF32_LE, "utf-32-le"),
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)


def read_text(data: bytes) -> str:
    """Decode a file, removing any byte order mark and normalizing newlines.

    Raises ValueError naming the unreadable line. The message is written to follow the filename.
    """
    encoding, rest = _encoding(data)
    try:
        text = rest.decode(encoding)
    except UnicodeDecodeError as cause:
        raise ValueError(_undecodable(rest, cause)) from cause
    if "\0" in text:
        line = text.count("\n", 0, text.index("\0")) + 1
        raise ValueError(f"is not a text file: line {line} contains a null character")
    # A program that adds a byte order mark may not notice that there already is one.
    return text.lstrip("\ufeff").replace("\r\n", "\n").replace("\r", "\n")


def _encoding(data: bytes) -> tuple[str, bytes]:
    for mark, encoding in _MARKS:
        if data.startswith(mark):
            return encoding, data[len(mark) :]
    # UTF-16 without a mark: these files begin with an ASCII character, so every other byte is zero there.
    if len(data) >= 2 and len(data) % 2 == 0:
        if data[0] and not data[1]:
            return "utf-16-le", data
        if data[1] and not data[0]:
            return "utf-16-be", data
    return "utf-8", data


def _undecodable(data: bytes, cause: UnicodeDecodeError) -> str:
    if cause.encoding != "utf-8":
        encoding_name = cause.encoding.upper()
        return f"is neither valid UTF-8 nor the {encoding_name} that its byte order mark indicates; save it as UTF-8"
    line = data.count(b"\n", 0, cause.start) + 1
    # Report only the position, because the content may be a secret.
    column = len(data[data.rfind(b"\n", 0, cause.start) + 1 : cause.start].decode()) + 1
    location = f"byte 0x{data[cause.start]:02x} at line {line}, column {column}"
    return f"is not valid UTF-8: found {location}; save it as UTF-8"
