"""The recorded beginning of a fault is never after it struck."""

from __future__ import annotations

import asyncio
import shlex
import sys
from pathlib import Path

import pytest

from nomadpy.chaos.keeper import Fault, Told
from nomadpy.chaos.keeping import Keeping
from nomadpy.clock import SystemClock

pytestmark = pytest.mark.real_time

# `operator fault`, with a node that strikes before it answers.
ASKING = """
import pathlib, sys, time
from nomadpy.cli.main import main
from nomadpy.cli.node.faults import FaultApi

def begin(*_):
    pathlib.Path(sys.argv[1]).write_text(f"{loaded} {time.monotonic()}")
    return {"Node": "n", "Fault": "kill-task"}

FaultApi.begin, loaded = begin, time.monotonic()
main(["operator", "fault", "kill-task=web"])
"""


def test_a_fault_of_a_node_begins_with_the_request(tmp_path: Path) -> None:
    command = shlex.join([sys.executable, "-c", ASKING, str(tmp_path / "times")])

    async def first_told() -> Told:
        heard: asyncio.Queue[Told] = asyncio.Queue()
        async with Keeping(SystemClock(), heard.put_nowait, lambda: None) as keeping:
            keeping.begin(Fault("kill", command, own_timer=True), 1)
            return await asyncio.wait_for(heard.get(), 60)

    told = asyncio.run(first_told())
    loaded, struck = map(float, (tmp_path / "times").read_text().split())
    assert told.event == "began"
    assert loaded < told.at < struck
