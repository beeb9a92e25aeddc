"""Compare the built-in Consul API with a real Consul, each as one server with a durable log.

    ./run bench consul [--consul PATH] [--seconds 3] [--rounds 3] [--watchers 5000]

Each scenario alternates between the servers --rounds times, and the medians are reported. Then --watchers clients each
block on a separate key, and later on a separate service. A response for an unchanged object is a spurious wakeup.
Connection and rate limits are off on both sides.
"""

import argparse
import asyncio
import contextlib
import json
import random
import re
import resource
import shutil
import statistics
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import psutil

from bench import interrupt
from bench.placement import one_server
from nomadpy.demo.client import until
from nomadpy.demo.cluster import HOST, free_ports

KEYS = 1000
VALUE = b"v" * 100
INSTANCES = 5

_LENGTH = re.compile(rb"\r\nContent-Length: (\d+)", re.IGNORECASE)
_INDEX = re.compile(rb"\r\nX-Consul-Index: (\d+)", re.IGNORECASE)


class Server(NamedTuple):
    name: str
    port: int
    process: psutil.Process

    def cpu_s(self) -> float:
        return sum(self.process.cpu_times()[:2])


class Connection:
    """A minimal keep-alive client, so that the load generator leaves the CPU to the servers."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer

    @classmethod
    async def open(cls, server: Server) -> Connection:
        return cls(*await asyncio.open_connection(HOST, server.port))

    async def send(self, request: bytes) -> int:
        """Send a request that must succeed, and return the response's index."""
        self._writer.write(request)
        head = await self._reader.readuntil(b"\r\n\r\n")
        if length := _LENGTH.search(head):
            await self._reader.readexactly(int(length[1]))
        else:
            await self._reader.readuntil(b"\r\n0\r\n\r\n")
        assert head.startswith(b"HTTP/1.1 200"), head
        return int(index[1]) if (index := _INDEX.search(head)) else 0

    def close(self) -> None:
        self._writer.close()


def get(path: str) -> bytes:
    return f"GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode()


def put(path: str, body: bytes) -> bytes:
    head = f"PUT {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n\r\n"
    return head.encode() + body


def put_key(number: int) -> bytes:
    # Consul does not count the same value as a change.
    return put(f"/v1/kv/bench/{number}", b"%d" % time.monotonic_ns() + VALUE)


def register(name: str, instance: int) -> bytes:
    service = {"ID": f"{name}-{instance}", "Service": name, "Port": random.randrange(1, 65536)}
    check = {"CheckID": service["ID"], "Name": "up", "Status": "passing"}
    body = {
        "Node": f"node-{name}-{instance}",
        "Address": "192.0.2.1",
        "Service": service,
        "Check": check | {"ServiceID": service["ID"]},
    }
    return put("/v1/catalog/register", json.dumps(body).encode())


def any_key() -> int:
    return random.randrange(KEYS)


SCENARIOS: tuple[tuple[str, int, Callable[[], bytes]], ...] = (
    ("KV reads", 1, lambda: get(f"/v1/kv/bench/{any_key()}")),
    ("KV reads", 32, lambda: get(f"/v1/kv/bench/{any_key()}")),
    ("KV writes", 1, lambda: put_key(any_key())),
    ("KV writes", 32, lambda: put_key(any_key())),
    ("health reads", 32, lambda: get("/v1/health/service/web?passing")),
)


async def send_all(server: Server, requests: Iterator[bytes], clients: int = 32) -> int:
    """Send the requests over several connections, and return how many there were."""

    async def client() -> int:
        with contextlib.closing(await Connection.open(server)) as connection:
            return len([await connection.send(request) for request in requests])

    return sum(await asyncio.gather(*(client() for _ in range(clients))))


async def rate(
    server: Server, clients: int, request: Callable[[], bytes], seconds: float
) -> tuple[float, float]:
    """Return requests per second, and per second of the server's CPU time."""
    started_at, cpu_s = time.monotonic(), server.cpu_s()
    requests = iter(lambda: request() if time.monotonic() < started_at + seconds else b"", b"")
    count = await send_all(server, requests, clients)
    return count / (time.monotonic() - started_at), count / (server.cpu_s() - cpu_s)


async def throughput(servers: list[Server], options: argparse.Namespace) -> None:
    for server in servers:
        await send_all(server, map(put_key, range(KEYS)))
        await send_all(server, (register("web", number) for number in range(INSTANCES)))
    print(f"{'':26}{'nomadpy/s':>10}{'Consul/s':>10}{'ratio':>7}{'per CPU second':>20}")
    for name, clients, request in SCENARIOS:
        rounds = [
            [await rate(server, clients, request, options.seconds) for server in servers]
            for _ in range(options.rounds)
        ]
        (ours, our_cpu), (theirs, their_cpu) = (
            map(statistics.median, zip(*results, strict=True))
            for results in zip(*rounds, strict=True)
        )
        print(
            f"{f'{name}, {clients} clients':26}{ours:10.0f}{theirs:10.0f}{ours / theirs:7.2f}"
            f"{our_cpu:10.0f}{their_cpu:10.0f}",
            flush=True,
        )


async def wakeups(
    server: Server, path: str, change: Callable[[int], bytes], options: argparse.Namespace
) -> str:
    """Block on `path` with each watcher's number in it, and change one object at a time."""
    await send_all(server, map(change, range(options.watchers)))
    responses: asyncio.Queue[int] = asyncio.Queue()

    async def watch(number: int, connection: Connection, index: int) -> None:
        with contextlib.closing(connection):
            while True:
                index = await connection.send(get(f"{path.format(number)}?index={index}&wait=10m"))
                responses.put_nowait(number)

    async with asyncio.TaskGroup() as group:
        watchers = []
        for number in range(options.watchers):
            connection = await Connection.open(server)
            index = await connection.send(get(path.format(number)))
            watchers.append(group.create_task(watch(number, connection, index)))
        spurious, delays, cpu_s = 0, [], server.cpu_s()
        with contextlib.closing(await Connection.open(server)) as writer:
            for number in random.Random(1).choices(range(options.watchers), k=options.changes):
                sent = time.monotonic()
                await writer.send(change(number))
                while await asyncio.wait_for(responses.get(), 60) != number:
                    spurious += 1
                delays.append(time.monotonic() - sent)
        cpu_ms = (server.cpu_s() - cpu_s) / options.changes * 1e3
        for watcher in watchers:
            watcher.cancel()
    return (
        f"{spurious + responses.qsize()} spurious wakeups, median {statistics.median(delays) * 1e3:.1f} ms "
        f"from write to watcher, {cpu_ms:.1f} ms of server CPU per change"
    )


async def measure(servers: list[Server], options: argparse.Namespace) -> None:
    await throughput(servers, options)
    # Make room: a namespace can have 5,000 external services.
    nodes = [b'{"Node": "node-web-%d"}' % number for number in range(INSTANCES)]
    for server in servers:
        await send_all(server, (put("/v1/catalog/deregister", node) for node in nodes))
    for kind, path, change in (
        ("keys", "/v1/kv/bench/{}", put_key),
        ("services", "/v1/health/service/s{}", lambda number: register(f"s{number}", 0)),
    ):
        for server in servers if options.watchers else ():
            result = await wakeups(server, path, change, options)
            print(f"{options.watchers} watched {kind}, {server.name}: {result}", flush=True)


@contextlib.contextmanager
def nomadpy(directory: Path) -> Iterator[Server]:
    http, dns = free_ports(2)
    block = f"""consul {{
      builtin = true
      http_port = {http}
      dns_port = {dns}
      anonymous_access = ["catalog:read", "catalog:write", "kv:read", "kv:write"]
      http_max_conns_per_client = 0
      writes_per_second = 0
    }}"""
    with one_server(directory, more=block) as daemon:
        yield _when_writable(Server("nomadpy", http, psutil.Process(daemon.pid)))


@contextlib.contextmanager
def consul(directory: Path, program: str) -> Iterator[Server]:
    ports = dict(zip(("http", "serf_lan", "server"), free_ports(3), strict=True))
    config = {
        "server": True,
        "bootstrap_expect": 1,
        "bind_addr": HOST,
        "data_dir": str(directory / "consul"),
        "disable_update_check": True,
        "limits": {"http_max_conns_per_client": 100_000},
        "ports": {**ports, "dns": -1, "serf_wan": -1},
    }
    (directory / "consul.json").write_text(json.dumps(config))
    command = [program, "agent", "-config-file", str(directory / "consul.json")]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            yield _when_writable(Server("Consul", ports["http"], psutil.Process(process.pid)))
        finally:
            process.kill()


def _when_writable(server: Server) -> Server:
    def write() -> bool:
        request = urllib.request.Request(f"http://{HOST}:{server.port}/v1/kv/up", method="PUT")
        with contextlib.suppress(OSError), urllib.request.urlopen(request, timeout=10):
            return True
        return False

    until(write, seconds=60, what=f"{server.name} to accept a write", every_s=0.2)
    return server


def main() -> None:
    interrupt.install_handlers()
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--consul", default=shutil.which("consul"), help="the consul binary")
    parser.add_argument("--seconds", type=float, default=3.0, help="of each measurement")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--watchers", type=int, default=5000)
    parser.add_argument("--changes", type=int, default=100)
    options = parser.parse_args()
    if options.consul is None:
        parser.error("put consul on PATH, or pass --consul")
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    with (
        tempfile.TemporaryDirectory(prefix="nomadpy-consul-") as directory,
        nomadpy(Path(directory)) as ours,
        consul(Path(directory), options.consul) as theirs,
    ):
        asyncio.run(measure([ours, theirs], options))


if __name__ == "__main__":
    main()
