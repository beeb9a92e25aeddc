"""Prints task output without letting the task control the terminal.

Newlines, tabs, and colors are preserved. All other control sequences are escaped, because they could set the window
title, write to the clipboard, or hide earlier lines. Pipes and files receive the bytes unchanged.
"""

import codecs
import re
import sys
from collections.abc import Iterable, Iterator

from nomadpy.runtime.printable import printable

_RESET = b"\x1b[0m"
_COLOR = re.compile(r"(\x1b\[[0-9;:]{0,64}m)")
_UNFINISHED = re.compile(r"(\r|\x1b(\[[0-9;:]{0,64})?)\Z")


def write(chunks: Iterable[bytes]) -> None:
    """Write each chunk to stdout as it arrives."""
    out, terminal = sys.stdout.buffer, sys.stdout.isatty()
    colored = False
    try:
        for data in map(str.encode, for_terminal(chunks)) if terminal else chunks:
            colored = colored or (terminal and b"\x1b" in data)
            out.write(data)
            out.flush()
    finally:
        if colored:
            out.write(_RESET)
            out.flush()


def for_terminal(chunks: Iterable[bytes]) -> Iterator[str]:
    """Yield sanitized text. The result does not depend on chunk boundaries."""
    decode = codecs.getincrementaldecoder("utf-8")("backslashreplace").decode
    held = ""
    for chunk in chunks:
        text = held + decode(chunk)
        unfinished = _UNFINISHED.search(text)
        held = unfinished[0] if unfinished else ""
        yield _escaped(text.removesuffix(held))
    yield _escaped(held + decode(b"", final=True))


def _escaped(text: str) -> str:
    # Put each progress bar update on its own line.
    parts = _COLOR.split(text.replace("\r\n", "\n").replace("\r", "\n"))
    parts[::2] = map(printable, parts[::2])
    return "".join(parts)
