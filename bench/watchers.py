"""Measure the wakeup latency of thousands of blocking queries on individual jobs.

    ./run bench watchers [--jobs 1000] [--each 5] [--changes 500] [--rate 20]

On one plain HTTP server, --each clients watch each of --jobs jobs. One job changes --rate times per second, and its
clients query again after each response. Prints the latency from sending a write to the responses, the number of
spurious wakeups, which must be 0, and the server's resource usage. A write changes its job twice: when it is stored,
and when it is scheduled.
"""

import argparse
import asyncio
import random
import re
import statistics
import tempfile
import time
from pathlib import Path
from urllib.parse import urlsplit

import aiohttp

from bench import interrupt
from bench.placement import Api, Target, servers

TIMEOUT_S = 20.0
_LENGTH = re.compile(rb"\r\nContent-Length: (\d+)\r\n", re.IGNORECASE)
_INDEX = re.compile(rb"\r\nX-Nomad-Index: (\d+)\r\n", re.IGNORECASE)


class Watcher(asyncio.Protocol):
    """Watches one job over one connection."""

    def __init__(self, job_id: str) -> None:
        self._job_id = job_id
        self._buffer = b""
        self._transport: asyncio.Transport | None = None
        self._fresh = asyncio.Event()
        self._body = b""
        self.number = b""
        """The job's metadata, as the last answer had it."""
        self.received_at = 0.0
        self.idle = 0
        """How many answers said the same as the one before."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Request the current job."""
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport
        self._send_query(0)

    def data_received(self, data: bytes) -> None:
        """Handle a response, and wait for the next change."""
        self._buffer += data
        head, end, body = self._buffer.partition(b"\r\n\r\n")
        length = _LENGTH.search(head + b"\r\n")
        if not end or length is None or len(body) < int(length[1]):
            return
        index = _INDEX.search(head + b"\r\n")
        assert index is not None, head
        self._buffer = b""
        self.idle += body == self._body
        number = body.partition(b'"number":"')[2].partition(b'"')[0]
        if number != self.number:
            self.number, self.received_at = number, time.monotonic()
        self._body = body
        self._fresh.set()
        self._send_query(int(index[1]))

    def _send_query(self, index: int) -> None:
        assert self._transport is not None
        query = f"?index={index}&wait=300s" if index else ""
        self._transport.write(
            f"GET /v1/job/{self._job_id}{query} HTTP/1.1\r\nHost: bench\r\n\r\n".encode()
        )

    async def has(self, number: int) -> None:
        """Wait for a response with this metadata."""
        while self.number != b"%d" % number:
            self._fresh.clear()
            await self._fresh.wait()


def job(job_id: str, number: int) -> dict[str, object]:
    task = {"Name": "task", "Driver": "raw_exec", "Config": {"command": "/bin/true"}}
    group = {"Name": "group", "Count": 0, "Tasks": [task]}
    return {"Job": {"ID": job_id, "Meta": {"number": str(number)}, "TaskGroups": [group]}}


async def measure(target: Target, options: argparse.Namespace) -> None:
    parts = urlsplit(target.base)
    address = (str(parts.hostname), int(parts.port or 0))
    ids = [f"job-{number}" for number in range(options.jobs)]
    async with aiohttp.ClientSession() as session:
        api = Api(session, target)
        for job_id in ids:
            await api.request("PUT", "/v1/jobs", job(job_id, 0))
        loop = asyncio.get_running_loop()
        waiting: dict[str, list[Watcher]] = {}
        for job_id in ids:
            for _ in range(options.each):
                _, watcher = await loop.create_connection(
                    lambda job_id=job_id: Watcher(job_id), *address
                )
                await watcher.has(0)
                waiting.setdefault(job_id, []).append(watcher)
        print(f"{options.jobs * options.each} blocking queries on {options.jobs} jobs", flush=True)
        chosen = random.Random(1)
        delays: list[float] = []
        cpu_s, started_at = target.cpu_s(), time.monotonic()
        for number in range(1, options.changes + 1):
            await asyncio.sleep(started_at + number / options.rate - time.monotonic())
            job_id = chosen.choice(ids)
            sent = time.monotonic()
            await api.request("PUT", "/v1/jobs", job(job_id, number))
            async with asyncio.timeout(TIMEOUT_S):
                for watcher in waiting[job_id]:
                    await watcher.has(number)
                    delays.append(watcher.received_at - sent)
        used = (target.cpu_since(cpu_s) or 0.0) / (time.monotonic() - started_at)
        idle = sum(watcher.idle for watchers in waiting.values() for watcher in watchers)
    ordered = sorted(delays)
    print(
        f"  from a change to an answer: median {statistics.median(ordered) * 1e3:.1f} ms, "
        f"99 % {ordered[int(len(ordered) * 0.99)] * 1e3:.1f} ms, longest {ordered[-1] * 1e3:.1f} ms"
    )
    print(f"  answers that said nothing new: {idle}")
    print(f"  server: {used:.2f} cores, {target.rss_mb() or 0:.0f} MiB")


def main() -> None:
    interrupt.install_handlers()
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--jobs", type=int, default=1000)
    parser.add_argument("--each", type=int, default=5, help="clients that wait for each job")
    parser.add_argument("--changes", type=int, default=500)
    parser.add_argument("--rate", type=float, default=20.0, help="changes a second")
    options = parser.parse_args()
    with (
        tempfile.TemporaryDirectory(prefix="nomadpy-watchers-") as directory,
        servers(Path(directory), 1) as (target, _, _),
    ):
        asyncio.run(measure(target, options))


if __name__ == "__main__":
    main()
