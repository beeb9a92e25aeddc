"""Print what a task wrote, without letting the task control the terminal.

Lines, tabs and colours stay. Every other control sequence is spelled out: it could set the window's title, write to the
clipboard or hide earlier lines. Pipes and files get the task's bytes unchanged.
"""

from __future__ import annotations

import codecs
import re
import sys
from collections.abc import Iterable, Iterator

from nomadpy.printable import printable

_RESET = b"\x1b[0m"
_COLOUR = re.compile(r"(\x1b\[[0-9;:]{0,64}m)")
_UNFINISHED = re.compile(r"(\r|\x1b(\[[0-9;:]{0,64})?)\Z")


def write(chunks: Iterable[bytes]) -> None:
    """Write each chunk to the standard output as it comes."""
    out, terminal = sys.stdout.buffer, sys.stdout.isatty()
    coloured = False
    try:
        for data in map(str.encode, for_terminal(chunks)) if terminal else chunks:
            coloured = coloured or (terminal and b"\x1b" in data)
            out.write(data)
            out.flush()
    finally:
        if coloured:
            out.write(_RESET)
            out.flush()


def for_terminal(chunks: Iterable[bytes]) -> Iterator[str]:
    """Yield the text of `chunks`. It does not depend on where they are cut."""
    decode = codecs.getincrementaldecoder("utf-8")("backslashreplace").decode
    held = ""
    for chunk in chunks:
        text = held + decode(chunk)
        unfinished = _UNFINISHED.search(text)
        held = unfinished[0] if unfinished else ""
        yield _escaped(text.removesuffix(held))
    yield _escaped(held + decode(b"", final=True))


def _escaped(text: str) -> str:
    # Each step of a progress bar gets a line of its own.
    parts = _COLOUR.split(text.replace("\r\n", "\n").replace("\r", "\n"))
    parts[::2] = map(printable, parts[::2])
    return "".join(parts)
