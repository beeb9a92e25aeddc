"""Run commands in a database's members, with their output on the terminal."""

from __future__ import annotations

import functools
import json

from nomadpy.api_client.client import Client
from nomadpy.cli.commands.alloc.exec import _connect
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.flags import Options
from nomadpy.postgres import (
    control,
    job,
)
from nomadpy.postgres.members import Member


def execute(call: Call, member: Member, words: list[str]) -> int:
    """Return the command's exit code."""
    query = {"task": job.TASK, "command": json.dumps(words)}
    return _connect(call, f"/v1/client/allocation/{member.alloc_id}/exec", query)


def member_runner(client: Client) -> control.Runner:
    """Return a function that runs commands in a database's members and prints their output."""
    without_terminal = Call(Options({"i": False, "t": False}), [])
    without_terminal.client = client
    return functools.partial(execute, without_terminal)
