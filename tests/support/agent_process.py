"""Start, query and stop a `nomadpy agent` subprocess."""

import json
import os
import signal
import socket
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections import deque
from collections.abc import Callable
from pathlib import Path
from typing import Any

TIMEOUT_S = 120.0
"""On a busy machine, an agent can take over 30 seconds to start."""


_recent_ports: deque[int] = deque(maxlen=100)


def free_port() -> int:
    """Return a currently unused port. The kernel may offer one again before its first user has bound it."""
    while True:
        with socket.socket() as sock:
            sock.bind(("127.0.0.1", 0))
            port = int(sock.getsockname()[1])
        if port not in _recent_ports:
            _recent_ports.append(port)
            return port


class AgentProcess:
    """An agent with a config file and temporary directories under `directory`. Killed when the block exits."""

    def __init__(self, directory: Path, config: str = "", *flags: str) -> None:
        self.http, self.rpc = free_port(), free_port()
        self.temporary = directory / "temporary"
        self.temporary.mkdir(exist_ok=True)
        file = directory / "agent.hcl"
        file.write_text(f"ports {{\n  http = {self.http}\n  rpc = {self.rpc}\n}}\n{config}")
        self._output = directory / "output"
        with self._output.open("wb") as output:
            self.process = subprocess.Popen(
                [sys.executable, "-m", "nomadpy", "agent", *flags, "-config", str(file)],
                stdout=output,
                stderr=subprocess.STDOUT,
                env={**os.environ, "TMPDIR": str(self.temporary), "PYTHONFAULTHANDLER": "1"},
            )

    def __enter__(self) -> AgentProcess:
        return self

    def __exit__(self, *_: object) -> None:
        if self.process.poll() is None:
            self.process.kill()
        self.process.wait()

    @property
    def output(self) -> str:
        """Return its output so far."""
        return self._output.read_text(encoding="utf-8", errors="replace")

    def get(self, path: str) -> Any:
        """GET over plain HTTP. Return JSON or text, or None if there is no response."""
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{self.http}{path}", timeout=5) as reply:
                body = reply.read()
                return json.loads(body) if "json" in reply.headers["Content-Type"] else body
        except urllib.error.URLError, OSError:
            return None

    def put(self, path: str, body: Any, method: str = "PUT") -> Any:
        """Send JSON and return the JSON response."""
        request = urllib.request.Request(
            f"http://127.0.0.1:{self.http}{path}", json.dumps(body).encode(), method=method
        )
        with urllib.request.urlopen(request, timeout=10) as reply:
            return json.loads(reply.read())

    def gauges(self) -> dict[str, float]:
        """Every gauge of /v1/metrics by its name."""
        return {row["Name"]: row["Value"] for row in self.get("/v1/metrics")["Gauges"]}

    def until(self, condition: Callable[[], Any], what: str) -> Any:
        """Return the first true result of `condition`. Fail if the agent exits or the wait times out."""
        deadline = time.monotonic() + TIMEOUT_S
        while time.monotonic() < deadline:
            result = condition()
            if result:
                return result
            assert self.process.poll() is None, f"the agent ended before {what}:\n{self.output}"
            time.sleep(0.05)
        if not self.output:
            # It hangs before its first message, so make it print the stacks of its threads.
            self.process.send_signal(signal.SIGABRT)
            self.process.wait(TIMEOUT_S)
        raise AssertionError(f"not in {TIMEOUT_S:g} s: {what}\n{self.output}")

    def until_ready(self) -> None:
        """Wait for a leader and a ready node."""
        self.until(
            lambda: any(n["Status"] == "ready" for n in self.get("/v1/nodes") or ()), "a ready node"
        )

    def signal(self, number: signal.Signals) -> None:
        self.process.send_signal(number)

    def exit_code(self) -> int:
        """Wait for the agent to exit."""
        return self.process.wait(TIMEOUT_S)
