"""Task output cannot control a terminal, and reaches a pipe unchanged."""

import os
import pty
import sys
import tty

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nomadpy.cli.core.task_output import for_terminal, write

WRITTEN = b"\x1b]0;owned\x07\x1b[2J\x1b[31mred\r\n\xff"


@pytest.mark.parametrize(
    ("written", "expected"),
    [
        ("grüße\tand\n".encode(), "grüße\tand\n"),
        (b"\x1b[1;38:5:2mgreen\x1b[m", "\x1b[1;38:5:2mgreen\x1b[m"),
        (b"\x1b]52;c;eA==\x07", "\\u001b]52;c;eA==\\u0007"),
        (b"10%\r20%\r\n", "10%\n20%\n"),
        ("\x9b2J\u202e".encode(), "\\u009b2J\\u202e"),
        (b"cut \x1b[3", "cut \\u001b[3"),
    ],
)
def test_only_newlines_tabs_and_colors_are_kept(written, expected):
    assert "".join(for_terminal([written])) == expected


@given(st.lists(st.sampled_from(b"\x1b[3;mJ\r\n\xc3\xbcx")).map(bytes))
def test_filtering_is_independent_of_chunking(data):
    single = [bytes([byte]) for byte in data]
    assert "".join(for_terminal(single)) == "".join(for_terminal([data]))


def test_a_pipe_gets_the_bytes_unchanged(capfdbinary):
    write([WRITTEN])
    assert capfdbinary.readouterr().out == WRITTEN


def test_a_terminal_gets_text_and_a_color_reset(monkeypatch):
    screen, terminal = pty.openpty()
    tty.setraw(terminal)
    with open(screen, "rb") as reader, os.fdopen(terminal, "w") as out:
        monkeypatch.setattr(sys, "stdout", out)
        write([WRITTEN])
        print("\0", file=out, flush=True)
        seen = b"".join(iter(lambda: reader.read(1), b"\0"))
    assert seen == b"\\u001b]0;owned\\u0007\\u001b[2J\x1b[31mred\n\\xff\x1b[0m"
