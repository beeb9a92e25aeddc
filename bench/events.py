"""Measure one server's event stream with a thousand subscribers, some of them stalled.

./run bench events [--readers 1000] [--stalled 100] [--rate 50] [--seconds 20] [--size 1000]

Writes --rate node pools per second with --size characters of metadata over plain HTTP, without and then with
subscribers. --stalled subscribers never read the response. Prints write and delivery latency, the server's memory and
CPU time, and the number of subscribers that missed events, which must be 0.
"""

import argparse
import asyncio
import contextlib
import socket
import statistics
import tempfile
import time
from pathlib import Path
from urllib.parse import urlsplit

import aiohttp

from bench import interrupt
from bench.placement import Api, Target, servers

FRAME_END = b"]}\n"
TIMEOUT_S = 60.0
SMALL_BUFFER = 4096
"""A stalled reader's receive buffer, small so that events back up on the server."""


class Reader(asyncio.Protocol):
    """Counts frames and records their arrival times."""

    def __init__(self, request: bytes) -> None:
        self._request = request
        self._tail = b""
        self._fresh = asyncio.Event()
        self.times: list[float] = []

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Send the request."""
        assert isinstance(transport, asyncio.Transport)
        transport.write(self._request)

    def data_received(self, data: bytes) -> None:
        """Count the received frames."""
        self._fresh.set()
        data = self._tail + data
        self.times += [time.monotonic()] * data.count(FRAME_END)
        self._tail = data[-2:]

    async def has(self, frames: int) -> None:
        """Wait for the response to start and for `frames` frames."""
        while not self._fresh.is_set() or len(self.times) < frames:
            self._fresh.clear()
            await self._fresh.wait()


async def write(
    api: Api, options: argparse.Namespace, name: str
) -> tuple[list[float], list[float]]:
    """Update a node pool repeatedly. Return each write's latency and completion time."""
    latencies, done = [], []
    started_at = time.monotonic()
    for number in range(int(options.rate * options.seconds)):
        await asyncio.sleep(started_at + number / options.rate - time.monotonic())
        sent = time.monotonic()
        text = f"{number:06}".ljust(options.size, "x")
        await api.request("PUT", "/v1/node/pools", {"Name": name, "Meta": {"text": text}})
        done.append(time.monotonic())
        latencies.append(done[-1] - sent)
    return latencies, done


def _milliseconds(name: str, values: list[float]) -> str:
    ordered = sorted(values)
    median, p99 = statistics.median(ordered), ordered[int(len(ordered) * 0.99)]
    return f"{name}: median {median * 1e3:.1f} ms, 99 % {p99 * 1e3:.1f} ms, longest {ordered[-1] * 1e3:.1f} ms"


async def stall(address: tuple[str, int], request: bytes) -> socket.socket:
    """Open a connection that sends a request and never reads."""
    sock = socket.socket()
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, SMALL_BUFFER)
    sock.setblocking(False)
    loop = asyncio.get_running_loop()
    await loop.sock_connect(sock, address)
    await loop.sock_sendall(sock, request)
    return sock


async def measure(target: Target, options: argparse.Namespace) -> None:
    """Measure writes without and with readers."""
    parts = urlsplit(target.base)
    address = (str(parts.hostname), int(parts.port or 0))
    async with aiohttp.ClientSession() as session:
        api = Api(session, target)

        async def round_(name: str) -> list[float]:
            cpu_s, started_at = target.cpu_s(), time.monotonic()
            latencies, done = await write(api, options, name)
            used = (target.cpu_since(cpu_s) or 0.0) / (time.monotonic() - started_at)
            print(_milliseconds("  a write", latencies))
            print(f"  server: {used:.2f} cores, {target.rss_mb() or 0:.0f} MiB", flush=True)
            return done

        print("Without readers")
        await round_("alone")
        path = "/v1/event/stream?topic=NodePool:shared"
        request = f"GET {path} HTTP/1.1\r\nHost: bench\r\n\r\n".encode()
        loop = asyncio.get_running_loop()
        stalled = [await stall(address, request) for _ in range(options.stalled)]
        readers = []
        for _ in range(options.readers - options.stalled):
            _, reader = await loop.create_connection(lambda: Reader(request), *address)
            await reader.has(0)
            readers.append(reader)
        print(f"With {len(readers)} readers, and {len(stalled)} that do not read")
        done = await round_("shared")
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(TIMEOUT_S):
                for reader in readers:
                    await reader.has(len(done))
        delays = [
            max(0.0, arrived - written)
            for reader in readers
            for arrived, written in zip(reader.times, done, strict=False)
        ]
        print(_milliseconds("  from a write to a reader", delays))
        missed = sum(len(reader.times) != len(done) for reader in readers)
        print(f"  readers that missed or repeated something: {missed} of {len(readers)}")
        for sock in stalled:
            sock.close()


def main() -> None:
    interrupt.install_handlers()
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--readers", type=int, default=1000)
    parser.add_argument("--stalled", type=int, default=100, help="of them, that do not read")
    parser.add_argument("--rate", type=float, default=50.0, help="changes a second")
    parser.add_argument("--seconds", type=float, default=20.0)
    parser.add_argument("--size", type=int, default=1000, help="characters of each change")
    options = parser.parse_args()
    with (
        tempfile.TemporaryDirectory(prefix="nomadpy-events-") as directory,
        servers(Path(directory), 1) as (target, _, _),
    ):
        asyncio.run(measure(target, options))


if __name__ == "__main__":
    main()
