"""Run a real server in a thread and measure its CPU time.

CPU time changes little on a busy machine. A hold is the event loop's work between two socket polls.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import selectors
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Coroutine, Iterator
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

from bench.reads import Connection
from nomadpy.config.load import load
from nomadpy.daemon.main import SWITCH_INTERVAL_S
from nomadpy.daemon.process import Node
from nomadpy.demo.client import until
from nomadpy.demo.cluster import HOST, free_ports
from nomadpy.runtime import logs
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.event_loop.fair_selector import FairLoop, FairSelector
from nomadpy.runtime.gc_tuning import collect_what_is_new
from nomadpy.state.engine.snapshot import Snapshot

T = TypeVar("T")
START_S = 60.0


class Cost(NamedTuple):
    """The CPU time of all server threads, and the longest hold."""

    cpu_ms: float
    hold_ms: float


class _TimedSelector(FairSelector):
    """Records the maximum CPU time between two calls."""

    longest_s = 0.0
    _returned_s = 0.0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        self.longest_s = max(self.longest_s, time.thread_time() - self._returned_s)
        ready = super().select(timeout)
        self._returned_s = time.thread_time()
        return ready


class TimedServer:
    """A leader with access control, and a client with a management token. The server ends with the process."""

    def __init__(self, config_file: Path, base: str) -> None:
        self._selector = _TimedSelector()
        self._loop = FairLoop(self._selector)
        threading.Thread(target=self._loop.run_forever, daemon=True).start()
        node = self.call(lambda: Node(load([str(config_file)], {}, False)))
        assert node.server is not None
        self.server = node.server.server
        self._running = asyncio.run_coroutine_threadsafe(node.run(lambda: None), self._loop)
        until(lambda: self.state.active_root_key(), seconds=START_S, what="a leader")
        token = json.loads(Connection(base).send("PUT", "/v1/acl/bootstrap", b""))["SecretID"]
        self._connect = lambda: Connection(base, {"X-Nomad-Token": token})
        self.http = self._connect()

    def reconnect(self) -> Connection:
        """Open a new connection, because the server closes idle ones."""
        self.http = self._connect()
        return self.http

    @property
    def state(self) -> Snapshot:
        """The current state."""
        return self.server.core.snapshot()

    def wait(self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine on the event loop."""
        return asyncio.run_coroutine_threadsafe(work, self._loop).result()

    def call(self, function: Callable[[], T]) -> T:
        """Run a function on the event loop."""

        async def called() -> T:
            return function()

        return self.wait(called())

    def cost(self, step: Callable[[], object]) -> Cost:
        """Return the server's cost while this thread runs `step`."""
        self._selector.longest_s = 0.0
        before_s = time.process_time() - time.thread_time()
        step()
        # Wait for the loop iteration that sent the response to finish.
        self.wait(asyncio.sleep(0))
        used_s = time.process_time() - time.thread_time() - before_s
        return Cost(used_s * 1000, self._selector.longest_s * 1000)


@contextlib.contextmanager
def timed_server() -> Iterator[TimedServer]:
    """Start the server with a daemon's interpreter tuning. Call only once per process."""
    logs.configure("error")
    collect_what_is_new(SystemClock())
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    http, rpc = free_ports(2)
    with tempfile.TemporaryDirectory(prefix="nomadpy-timed-") as directory:
        config_file = Path(directory, "server.hcl")
        config_file.write_text(
            f'data_dir = "{directory}/data"\nbind_addr = "{HOST}"\nacl {{\n  enabled = true\n}}\n'
            f"ports {{\n  http = {http}\n  rpc = {rpc}\n}}\n"
            'server {\n  enabled = true\n  bootstrap_expect = 1\n  min_heartbeat_ttl = "5m"\n}\n',
            encoding="utf-8",
        )
        yield TimedServer(config_file, f"http://{HOST}:{http}")
