"""Run commands in a database's members, and call their functions."""

import itertools
import json
from collections.abc import Callable, Iterable
from typing import Any

from nomadpy.api_client.client import Client
from nomadpy.api_client.routes.task_exec import CommandError, stream
from nomadpy.postgres.job import TASK
from nomadpy.postgres.members import Member

__all__ = ["CommandError", "stream"]


def call(
    client: Client, member: Member, function: str, /, data: Iterable[bytes] = (), **arguments: Any
) -> Any:
    """Call an entry of `_CALLS` in image/member/__main__.py. data: its stdin. Raises CliError."""
    stdin = itertools.chain([json.dumps([function, arguments]).encode() + b"\n"], data)
    command = ["python3", "-m", "member", "call"]
    return json.loads(b"".join(stream(client, member.alloc_id, TASK, command, stdin)))


def member_runner(client: Client) -> Callable[[Member, list[str]], int]:
    """Return a function that runs a command in a member, reports its output, and returns 1 if it fails."""

    def run(member: Member, command: list[str]) -> int:
        rest = b""
        try:
            for data in stream(client, member.alloc_id, TASK, command, with_stderr=True):
                lines, _, rest = (rest + data).rpartition(b"\n")
                if lines:
                    client.report(lines.decode(errors="replace"))
        except CommandError:
            return 1
        finally:
            if rest:
                client.report(rest.decode(errors="replace"))
        return 0

    return run
