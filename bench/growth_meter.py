"""Run one command or request of the growth benchmark, and measure what it costs the caller and the agent."""

import contextlib
import functools
import io
import json
import re
import shlex
import shutil
import signal
import socket
import ssl
import tempfile
import time
import tracemalloc
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple
from unittest import mock

import psutil

from bench import process_usage
from nomadpy.api_client.client import Client
from nomadpy.api_client.settings import resolve_settings
from nomadpy.cli.main import main as run_cli

OUTPUT = "out"
"""A file or directory that a command may create in the working directory. It counts as part of the answer."""
TIMEOUT_S = 90
MAX_REPEATS = 3
REPEAT_FOR_S = 0.5
"""A sample is not repeated after this much wall time. Some wait for nodes that do not respond."""
_INTERRUPTED = 130
_REQUEST_LINE = re.compile(rb"(?:GET|PUT|POST|DELETE|HEAD) /\S* HTTP/1\.1\r\n")
# Most commands exit with 2 if they find a difference or a problem, and these with 1.
_FINDINGS_ARE_1 = ("job plan", "doctor")


class SampleError(Exception):
    """A command or request failed."""


class _Expired(BaseException):
    """A command took too long. The CLI would catch an ordinary exception."""


class Cost(NamedTuple):
    """The cost of one run, for the caller and the agent together, and the size of its answer."""

    cpu_ms: float
    memory_kb: float
    """The peak of what Python allocated during the run."""
    sent_kb: float
    """HTTP traffic in both directions."""
    requests: float
    answer_kb: float
    """A response's body, or what a command printed and saved."""


def run_command(line: str) -> bytes:
    """Run a command in this process, and return its output. Raises SampleError."""
    with tempfile.TemporaryFile("w+", encoding="utf-8") as output:
        with (
            contextlib.redirect_stdout(output),
            contextlib.redirect_stderr(output),
            mock.patch("sys.stdin", io.TextIOWrapper(io.BytesIO())),
            _timeout(),
        ):
            status = run_cli(shlex.split(line))
        output.seek(0)
        text = output.read()
    if status == _INTERRUPTED:
        raise KeyboardInterrupt
    if status not in (0, 1 if line.startswith(_FINDINGS_ARE_1) else 2):
        raise SampleError(f"exited with {status}: {' '.join(text.split())[-300:]}")
    return text.encode()


def send_request(client: Client, line: str) -> bytes:
    """Send `METHOD PATH [JSON]`, and return the response's body. Raises SampleError."""
    method, target, *body = line.split(maxsplit=2)
    data = json.dumps(json.loads(body[0])).encode() if body else None
    with _timeout():
        response = client.raw(method, target, data=data)
    if response.status >= 300:
        raise SampleError(f"returned {response.status}: {response.body[:300].decode().strip()}")
    return response.body


@contextlib.contextmanager
def _timeout() -> Iterator[None]:
    def expire(*_: object) -> None:
        raise _Expired

    signal.signal(signal.SIGALRM, expire)
    signal.alarm(TIMEOUT_S)
    try:
        yield
    except _Expired:
        raise SampleError(f"did not finish within {TIMEOUT_S} s") from None
    finally:
        signal.alarm(0)


class Meter:
    """Measures samples against the agent that the NOMAD_* variables name."""

    def __init__(self, agent: psutil.Process, probe: Path) -> None:
        """`probe` is the socket of growth_probe.py."""
        self._agent = agent
        self._probe = probe
        self._client = Client(resolve_settings({}))

    def measure(self, line: str) -> Cost:
        """Run a command or a request several times. Raises SampleError."""
        # The first run imports modules and starts workers.
        self._run(line)
        processes = [self._agent, *self._agent.children()]
        cpu_times_s: list[float] = []
        deadline = time.monotonic() + REPEAT_FOR_S
        for _ in range(MAX_REPEATS):
            agent_s = process_usage.cpu_s(processes)
            caller_s = time.process_time()
            self._run(line)
            caller_s = time.process_time() - caller_s
            cpu_times_s.append(caller_s + process_usage.cpu_s(processes) - agent_s)
            if time.monotonic() > deadline:
                break
        with _counted_traffic() as traffic, self._peak_memory() as peaks:
            answer_bytes = self._run(line)
        return Cost(
            # Background work in the agent can only add to a run's time.
            cpu_ms=min(cpu_times_s) * 1000,
            memory_kb=sum(peaks) / 1024,
            sent_kb=traffic["bytes"] / 1024,
            requests=traffic["requests"],
            answer_kb=answer_bytes / 1024,
        )

    def _run(self, line: str) -> int:
        """Return the size of the answer."""
        if line.split()[0].isupper():
            return len(send_request(self._client, line))
        output = Path(OUTPUT)
        try:
            printed = run_command(line)
            files = [file for file in (output, *output.rglob("*")) if file.is_file()]
            return len(printed) + sum(file.stat().st_size for file in files)
        finally:
            shutil.rmtree(output, ignore_errors=True)
            output.unlink(missing_ok=True)

    @contextlib.contextmanager
    def _peak_memory(self) -> Iterator[list[int]]:
        """Yield a list that has the caller's and the agent's peak in bytes after the block."""
        peaks: list[int] = []
        with socket.socket(socket.AF_UNIX) as probe:
            probe.connect(str(self._probe))
            probe.recv(1)
            tracemalloc.start()
            try:
                yield peaks
                peaks.append(tracemalloc.get_traced_memory()[1])
            finally:
                tracemalloc.stop()
            probe.sendall(b"+")
            peaks.append(int(probe.recv(32)))


@contextlib.contextmanager
def _counted_traffic() -> Iterator[dict[str, int]]:
    """Count the plaintext bytes and the requests on this process's TLS connections."""
    counts = {"bytes": 0, "requests": 0}
    read = ssl.SSLSocket.read
    send = ssl.SSLSocket.send

    @functools.wraps(read)
    def counted_read(*arguments: Any) -> Any:
        result = read(*arguments)
        counts["bytes"] += result if isinstance(result, int) else len(result)
        return result

    @functools.wraps(send)
    def counted_send(connection: ssl.SSLSocket, data: bytes, flags: int = 0) -> int:
        size = send(connection, data, flags)
        counts["bytes"] += size
        counts["requests"] += len(_REQUEST_LINE.findall(data[:size]))
        return size

    with mock.patch.multiple(ssl.SSLSocket, read=counted_read, send=counted_send):
        yield counts
