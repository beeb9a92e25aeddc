"""A fault's recorded start is never after its injection, and its end is reported accurately."""

import asyncio
import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from nomadpy.chaos.experiment.guardian import LENGTH, Fault, FaultEvent
from nomadpy.chaos.experiment.guardian_client import GuardianClient
from nomadpy.runtime.clock import SystemClock

pytestmark = pytest.mark.real_time

# `operator fault`, with a node that injects the fault before it responds.
REQUEST_SCRIPT = """
import pathlib, sys, time
from nomadpy.cli.main import main
from nomadpy.cli.commands.node.faults import FaultApi

def begin(*_):
    pathlib.Path(sys.argv[1]).write_text(f"{loaded} {time.monotonic()}")
    return {"Node": "n", "Fault": "kill-task"}

FaultApi.begin, loaded = begin, time.monotonic()
main(["operator", "fault", "kill-task=web"])
"""


def test_node_fault_starts_at_the_request_time(tmp_path: Path) -> None:
    command = shlex.join([sys.executable, "-c", REQUEST_SCRIPT, str(tmp_path / "times")])

    async def first_event() -> FaultEvent:
        events: asyncio.Queue[FaultEvent] = asyncio.Queue()
        async with GuardianClient(SystemClock(), events.put_nowait, lambda: None) as guardian:
            guardian.begin(Fault("kill", command, own_timer=True), 1)
            return await asyncio.wait_for(events.get(), 60)

    event = asyncio.run(first_event())
    loaded, injected = map(float, (tmp_path / "times").read_text().split())
    assert event.event == "began"
    assert loaded < event.at < injected


# The fault has expired, and the keeper's signal arrives while Python shuts down.
LATE_SIGNAL_SCRIPT = """
import os, signal
from nomadpy.cli.main import main
from nomadpy.cli.commands.node.faults import FaultApi
from nomadpy.cli.commands.operator import fault

class Late:
    def __del__(self, kill=os.kill, pid=os.getpid(), number=int(signal.SIGTERM)):
        kill(pid, number)

FaultApi.begin = lambda *_: {"Node": "n", "Fault": "kill-task"}
fault._await_end, late = lambda *_: None, Late()
raise SystemExit(main(["operator", "fault", "-wait", "kill-task=web"]))
"""


def test_a_fault_that_ends_with_the_time_limit_counts_as_undone() -> None:
    line, env = [sys.executable, "-c", LATE_SIGNAL_SCRIPT], {**os.environ, LENGTH: "1"}
    assert subprocess.run(line, env=env, check=False).returncode == 0
