"""RPC method types: a wrong request, reply or handler fails type checking."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]

SAMPLE = """
from nomadpy.models import calls
from nomadpy.models.envelope import Answer
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.dispatch import CallContext, Dispatcher
from nomadpy.rpc.methods import client, jobs, nodes


async def ask(caller: Caller, heartbeat: calls.NodeHeartbeat) -> None:
    answer: Answer = await caller.call(jobs.LIST, calls.Read())
    reply: calls.NodeReply = await caller.call(nodes.HEARTBEAT, heartbeat)
    await caller.call(jobs.LIST, calls.Write())  # wrong request
    index: int = await caller.call(jobs.LIST, calls.Read())  # wrong reply
    await caller.call(client.LOGS, calls.NodeRead())  # a stream
    await caller.call("Job.List", calls.Read())  # a name


async def handle(_: CallContext, request: calls.Read) -> Answer:
    return Answer()


def register(dispatcher: Dispatcher) -> None:
    dispatcher.register(jobs.LIST, handle)
    dispatcher.register(jobs.REGISTER, handle)  # wrong request
    dispatcher.register(nodes.REGISTER, handle)  # wrong request and reply
"""


@pytest.mark.slow
def test_type_checking_finds_every_wrong_use_of_a_method(tmp_path: Path) -> None:
    sample = tmp_path / "sample.py"
    sample.write_text(SAMPLE)
    # This shares the cache of `./run types`, so it takes a second after that has run.
    command = [sys.executable, "-m", "mypy", "--config-file", "pyproject.toml", str(sample)]
    output = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False).stdout
    error_lines = {int(line) for line in re.findall(r"sample\.py:(\d+): error", output)}
    wrong = {n for n, line in enumerate(SAMPLE.splitlines(), 1) if "  # " in line}
    assert error_lines == wrong, output
