"""Fetches the last lines of a task's stderr from its node, with the caller's own token."""

import contextlib
import re

from nomadpy.api_client.client import Client, Response
from nomadpy.api_client.errors import CliError
from nomadpy.cli.core.output import short
from nomadpy.runtime.printable import one_line

LINES = 10
LINE_CHARACTERS = 300
TAIL_BYTES = 4096
TIMEOUT_S = 5.0
"""An unreachable node must not hold up the rest of the output."""

_STREAMS = ("stderr", "stdout")
_COLOR = re.compile(r"\x1b\[[0-9;:]{0,64}m")


def stderr_tail(client: Client, alloc_id: str, task: str) -> list[str]:
    """Return a heading and the last lines, or one line that explains why they are missing.

    Falls back to stdout if stderr is empty, and returns nothing if both are. Control characters are escaped, and each
    line is prefixed so that a task cannot imitate the CLI's own output.
    """
    return _tail(client, alloc_id, task, "stderr") or _tail(client, alloc_id, task, "stdout")


class NewLogLines:
    """Like `stderr_tail`, without what a task had already written when it was marked."""

    def __init__(self) -> None:
        self._earlier: dict[tuple[str, str, str], bytes] = {}

    def mark(self, client: Client, alloc_id: str, task: str) -> None:
        """Remember where a task's logs end. If they cannot be read, `tail` reports that or shows them in full."""
        with contextlib.suppress(CliError):
            for stream in _STREAMS:
                self._earlier[alloc_id, task, stream] = _read(client, alloc_id, task, stream).body

    def tail(self, client: Client, alloc_id: str, task: str) -> list[str]:
        """Return a heading and the last new lines."""
        for stream in _STREAMS:
            earlier = self._earlier.get((alloc_id, task, stream), b"")
            if lines := _tail(client, alloc_id, task, stream, earlier):
                return lines
        return [one_line(f'Task "{task}" (allocation {short(alloc_id)}) logged nothing new.')]


def _read(client: Client, alloc_id: str, task: str, stream: str) -> Response:
    query = {"task": task, "type": stream, "origin": "end", "offset": TAIL_BYTES, "plain": True}
    with contextlib.closing(Client(client.settings, answer_s=TIMEOUT_S)) as reader:
        return reader.raw("GET", f"/v1/client/fs/logs/{alloc_id}", query=query)


def _tail(client: Client, alloc_id: str, task: str, stream: str, earlier: bytes = b"") -> list[str]:
    source = one_line(f'task "{task}" (allocation {short(alloc_id)})')
    try:
        response = _read(client, alloc_id, task, stream)
    except CliError:
        return [f"Cannot show the {stream} of {source}: the node did not respond"]
    text = response.body.decode("utf-8", "backslashreplace")
    if response.status == 403:
        return [f"Cannot show the {stream} of {source}: your token needs the read-logs capability"]
    if text.startswith("Unknown allocation") and response.status != 200:
        return [
            f"The {stream} of {source} was garbage collected. Search the archive with `nomadpy job logs`."
        ]
    if response.status != 200:
        return [f"Cannot show the {stream} of {source}: {_clipped(text.strip())}"]
    if len(earlier) >= TAIL_BYTES and earlier[TAIL_BYTES // 2 :] in earlier[:-1]:
        # The log repeats itself, so new lines look like the old ones.
        earlier = b""
    while not response.body.startswith(earlier):
        earlier = earlier[1:]
    body = response.body.removeprefix(earlier)
    text = body.decode("utf-8", "backslashreplace")
    lines = [line for line in re.split(r"[\r\n]", _COLOR.sub("", text)) if line.strip()]
    if len(body) >= TAIL_BYTES and len(lines) > 1:
        del lines[0]  # The read began in the middle of this line.
    if not lines:
        return []
    return [
        f"Last {stream} lines of {source}:",
        *(f"  | {_clipped(line)}" for line in lines[-LINES:]),
    ]


def _clipped(line: str) -> str:
    text = one_line(line.expandtabs(4))
    return text if len(text) <= LINE_CHARACTERS else text[: LINE_CHARACTERS - 3] + "..."
