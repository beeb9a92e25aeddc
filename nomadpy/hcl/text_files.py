"""Decode text files, handling byte order marks, UTF-16, and any line endings.

Job files, configuration files, and specifications are all read through this module.
"""

import json


def read_text(data: bytes) -> str:
    """Decode a file, removing any byte order mark and normalizing newlines.

    Raises ValueError naming the unreadable line. The message is written to follow the filename.
    """
    try:
        text = data.decode(json.detect_encoding(data))
    except UnicodeDecodeError as cause:
        raise ValueError(_undecodable(cause)) from cause
    if "\0" in text:
        line = text.count("\n", 0, text.index("\0")) + 1
        raise ValueError(f"is not a text file: line {line} contains a null character")
    # A program that adds a byte order mark may not notice that there already is one.
    return text.lstrip("\ufeff").replace("\r\n", "\n").replace("\r", "\n")


def _undecodable(cause: UnicodeDecodeError) -> str:
    if cause.encoding != "utf-8":
        return f"is neither valid UTF-8 nor {cause.encoding.upper()}; save it as UTF-8"
    data = cause.object
    line = data.count(b"\n", 0, cause.start) + 1
    # Report only the position, because the content may be a secret.
    column = len(data[data.rfind(b"\n", 0, cause.start) + 1 : cause.start].decode()) + 1
    location = f"byte 0x{data[cause.start]:02x} at line {line}, column {column}"
    return f"is not valid UTF-8: found {location}; save it as UTF-8"
