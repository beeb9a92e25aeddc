"""Event loop stalls are measured in the agent's process, in CPU time."""

import subprocess
import sys

from bench.holds import holds

PROGRAM = """
import asyncio, time
from nomadpy.runtime.event_loop.fair_selector import new_loop

async def main():
    time.sleep(0.2)
    await asyncio.sleep(0)
    until = time.thread_time() + 0.08
    while time.thread_time() < until:
        pass
    await asyncio.sleep(0)

asyncio.Runner(loop_factory=new_loop).run(main())
"""


def test_cpu_work_counts_once_and_waiting_does_not(tmp_path):
    with holds(tmp_path) as results:
        for name in ("agent", "simulate"):
            subprocess.run([sys.executable, "-c", PROGRAM, name], check=True)
        longest_ms, stalls = results().values()
        assert longest_ms >= 80
        assert stalls == 1
        assert set(results().values()) == {0}
