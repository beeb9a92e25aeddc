"""Run commands in a database's members, with their output on the terminal."""

import json

from nomadpy.cli.commands.alloc.exec import _connect
from nomadpy.cli.core.command import Call
from nomadpy.postgres import (
    job,
)
from nomadpy.postgres.members import Member


def execute(call: Call, member: Member, words: list[str]) -> int:
    """Return the command's exit code."""
    query = {"task": job.TASK, "command": json.dumps(words)}
    return _connect(call, f"/v1/client/allocation/{member.alloc_id}/exec", query)
