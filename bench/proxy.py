"""Compare the service proxy's overhead with HAProxy's.

./run bench proxy [--seconds 3] [--rounds 3] [--connections 1,64]

`wrk` calls two small HTTP backends directly, and through single-threaded HAProxy in TCP mode, the node's proxy, a
minimal asyncio relay, and a pair of proxies with mutual TLS. Results are medians over the rounds. Added latency is
relative to the direct route, and CPU is the proxies' time per request. The last table shows one connection's download
throughput.
"""

import argparse
import asyncio
import contextlib
import re
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

import msgspec

from nomadpy.agent.proxy import peers
from nomadpy.agent.proxy.controller.client import ProxyClient
from nomadpy.agent.proxy.messages import Request
from nomadpy.agent.proxy.table import Listener, Resident, Table
from nomadpy.agent.services.certificates import key_and_request
from nomadpy.demo.client import until
from nomadpy.demo.cluster import free_ports
from nomadpy.models.nodes.proxy import ProxiedInstance, ProxiedService
from nomadpy.pki.workload import create_workload_ca, job_identity, sign_task_certificate, spiffe_id
from nomadpy.runtime.clock import SystemClock

HOST = "127.0.0.1"
RECEIVE_S = 2.0
_TIME = re.compile(r"([\d.]+)(us|ms|s)")
_UNITS = {"us": 1.0, "ms": 1e3, "s": 1e6}

_BACKENDS = """global
  nbthread 1
defaults
  mode http
  timeout connect 5s
  timeout client 60s
  timeout server 60s
{frontends}"""
_FRONTEND = """frontend backend{port}
  bind {host}:{port}
  http-request return status 200 content-type text/plain string "hello world"
"""
_TCP = """global
  nbthread 1
defaults
  mode tcp
  timeout connect 5s
  timeout client 60s
  timeout server 60s
"""
_HAPROXY = """{tcp}listen small
  bind {host}:{small}
{servers}listen large
  bind {host}:{large}
  server large {host}:{sender}
"""
_MUTUAL = """{tcp}listen near
  bind {host}:{near}
  server far {host}:{far} ssl crt {folder}/caller.pem ca-file {folder}/ca.pem verify required
"""
_MUTUAL_FAR = """{tcp}listen far
  bind {host}:{far} ssl crt {folder}/server.pem ca-file {folder}/ca.pem verify required
{servers}"""
_SENDER = """
import socket, sys, threading
def send(connection):
    data = bytes(1 << 20)
    try:
        while True:
            connection.sendall(data)
    except OSError:
        pass
listener = socket.create_server(("127.0.0.1", int(sys.argv[1])))
while True:
    threading.Thread(target=send, args=(listener.accept()[0],), daemon=True).start()
"""
_ASYNCIO = """
import asyncio, sys
class There(asyncio.Protocol):
    def __init__(self, here): self.here = here
    def connection_made(self, transport):
        self.here.there = transport
        transport.write(self.here.early)
    def data_received(self, data): self.here.transport.write(data)
    def connection_lost(self, error): self.here.transport.close()
class Here(asyncio.Protocol):
    there, early = None, b""
    def connection_made(self, transport):
        self.transport = transport
        loop = asyncio.get_running_loop()
        self.task = loop.create_task(
            loop.create_connection(lambda: There(self), "127.0.0.1", int(sys.argv[2])))
    def data_received(self, data):
        if self.there: self.there.write(data)
        else: self.early += data
    def connection_lost(self, error):
        if self.there: self.there.close()
async def main():
    server = await asyncio.get_running_loop().create_server(Here, "127.0.0.1", int(sys.argv[1]))
    await server.serve_forever()
asyncio.run(main())
"""


class Route(NamedTuple):
    """A route to the backends. pids: the processes whose CPU time is counted."""

    name: str
    port: int
    pids: tuple[int, ...] = ()


class Results(NamedTuple):
    """Times are in microseconds, and rates in requests per second."""

    median: float
    late: float
    rate: float
    cpu: float


def cpu_s(pids: Iterable[int]) -> float:
    """Return the CPU time of single-threaded processes."""
    texts = (Path(f"/proc/{pid}/schedstat").read_text("ascii") for pid in pids)
    return sum(int(text.split()[0]) for text in texts) / 1e9


def run_wrk(route: Route, connections: int, seconds: int) -> Results:
    """Run wrk once."""
    before = cpu_s(route.pids)
    line = ["wrk", "-t1", f"-c{connections}", f"-d{seconds}", "--latency"]
    done = subprocess.run(
        [*line, f"http://{HOST}:{route.port}/"], capture_output=True, text=True, check=True
    )
    used = cpu_s(route.pids) - before
    fields = {
        words[0]: words[1] for line in done.stdout.splitlines() if len(words := line.split()) > 1
    }
    count = int(re.findall(r"(\d+) requests in", done.stdout)[0])
    return Results(
        _microseconds(fields["50%"]),
        _microseconds(fields["99%"]),
        float(fields["Requests/sec:"]),
        used / count * 1e6,
    )


def _microseconds(text: str) -> float:
    number, unit = _TIME.fullmatch(text).groups()  # type: ignore[union-attr]
    return float(number) * _UNITS[unit]


def receive(port: int) -> float:
    """Return one connection's throughput in GB/s."""
    count, buffer = 0, bytearray(1 << 20)
    with socket.create_connection((HOST, port)) as connection:
        started_at = time.monotonic()
        while time.monotonic() < started_at + RECEIVE_S:
            # Discard the data in the kernel, so that the reader is not the bottleneck.
            count += connection.recv_into(buffer, 0, socket.MSG_TRUNC)
        return count / (time.monotonic() - started_at) / 1e9


@contextlib.contextmanager
def started(*line: str) -> Iterator[int]:
    """Run a process for the duration of the block, and yield its PID."""
    # Match the node's proxy: with autogroups, the kernel divides CPU time among sessions.
    process = subprocess.Popen(line, stdout=subprocess.DEVNULL, start_new_session=True)
    try:
        yield process.pid
    finally:
        process.kill()
        process.wait()


def _is_listening(port: int) -> bool:
    with socket.socket() as sock:
        return sock.connect_ex((HOST, port)) == 0


async def _start_proxy(
    directory: Path, small: int, large: int, backends: list[int], sender: int
) -> int:
    """Start the node's proxy in front of the backends, and return its PID."""
    client = ProxyClient(str(directory / "proxy"))
    status = await client.ensure()

    def service(name: str, port: int, ports: list[int]) -> ProxiedService:
        instances = [
            ProxiedInstance(id=str(backend_port), address=HOST, port=backend_port)
            for backend_port in ports
        ]
        return ProxiedService(namespace="default", name=name, port=port, instances=instances)

    services = [service("small", small, backends), service("large", large, [sender])]
    await client.request(Request(op="table", table=Table(services=services, addresses=(HOST,))))
    return status.pid


class Identities:
    """Node-issued certificates for two tasks, for both kinds of proxy."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._now_ns = SystemClock().now_ns()
        self._ca = create_workload_ca("global.nomad", now_ns=self._now_ns)
        (directory / "ca.pem").write_bytes(self._ca[0])
        self.caller = self._resident("caller")
        self.server = self._resident("server")

    def _resident(self, job: str) -> Resident:
        key, request = key_and_request(job)
        name = spiffe_id("global", "default", job, "group", "task")
        pem = sign_task_certificate(*self._ca, request, name, now_ns=self._now_ns)
        (self._directory / f"{job}.pem").write_bytes(pem + key)
        home = self._directory / job
        (home / "secrets").mkdir(parents=True)
        for file, data in ((peers.CERTIFICATE, pem), (peers.KEY, key), (peers.BUNDLE, self._ca[0])):
            (home / file).write_bytes(data)
        identity = job_identity("global", "default", job)
        return Resident(alloc_id=job, identity=identity, inside="", secrets=[str(home)])


async def _start_mtls_proxies(
    directory: Path, port: int, remote_port: int, backend: int
) -> tuple[int, int]:
    """Start the proxies of the caller's node and the instance's node, and return their PIDs."""
    identities = Identities(directory)
    caller = msgspec.structs.replace(identities.caller, addresses=[HOST])
    server = msgspec.structs.replace(identities.server, ports={"small": backend})
    instance = ProxiedInstance(
        id="i", address="", port=1, alloc_id=server.alloc_id, via=f"{HOST}:{remote_port}"
    )
    fields = {"namespace": "default", "name": "small", "meshed": True, "allow": [caller.identity]}
    near_table = Table(
        services=[ProxiedService(port=port, instances=[instance], **fields)],
        addresses=(HOST,),
        residents=[caller],
        identities={server.alloc_id: server.identity},
    )
    far_table = Table(
        services=[ProxiedService(**fields)],
        addresses=(HOST,),
        residents=[server],
        peers=Listener("tcp", HOST, remote_port),
    )
    pids = []
    for name, table in (("near", near_table), ("far", far_table)):
        client = ProxyClient(str(directory / name))
        pids.append((await client.ensure()).pid)
        await client.request(Request(op="table", table=table))
    return pids[0], pids[1]


def measure(options: argparse.Namespace, routes: list[Route], large: dict[str, int]) -> None:
    """Print all tables."""
    print("| connections | way | added p50, µs | added p99, µs | requests/s | CPU µs a request |")
    print("|---|---|---|---|---|---|")
    for connections in map(int, options.connections.split(",")):
        results: dict[str, list[Results]] = {route.name: [] for route in routes}
        for _ in range(options.rounds):
            for route in routes:
                results[route.name].append(run_wrk(route, connections, options.seconds))
        middle = {
            name: Results(*map(statistics.median, zip(*rows, strict=True)))
            for name, rows in results.items()
        }
        direct = middle["direct"]
        for name, result in middle.items():
            added = f"{result.median - direct.median:,.0f} | {result.late - direct.late:,.0f}"
            if name == "direct":
                added = f"({result.median:,.0f}) | ({result.late:,.0f})"
            cpu = f"{result.cpu:.0f}" if result.cpu else ""
            print(f"| {connections} | {name} | {added} | {result.rate:,.0f} | {cpu} |", flush=True)
    print("\n| receiving | GB/s |\n|---|---|")
    rounds = [{name: receive(port) for name, port in large.items()} for _ in range(options.rounds)]
    for name in large:
        print(f"| {name} | {statistics.median(sample[name] for sample in rounds):.2f} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=int, default=3)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--connections", default="1,64")
    options = parser.parse_args()
    directory = Path(tempfile.mkdtemp(prefix="nomadpy-bench-proxy-"))
    first, second, sender, ha, ha_large, node_proxy, node_proxy_large, relay_port = free_ports(8)
    ha_near, ha_far, own_near, own_far = free_ports(4)
    backends = [first, second]
    frontends = "".join(_FRONTEND.format(host=HOST, port=port) for port in backends)
    servers = "".join(f"  server s{port} {HOST}:{port}\n" for port in backends)
    (directory / "backends.cfg").write_text(_BACKENDS.format(frontends=frontends), "ascii")
    (directory / "haproxy.cfg").write_text(
        _HAPROXY.format(
            tcp=_TCP, host=HOST, small=ha, large=ha_large, servers=servers, sender=sender
        ),
        "ascii",
    )
    mutual = {
        "tcp": _TCP,
        "host": HOST,
        "near": ha_near,
        "far": ha_far,
        "folder": directory,
        "servers": servers,
    }
    (directory / "near.cfg").write_text(_MUTUAL.format(**mutual), "ascii")
    (directory / "far.cfg").write_text(_MUTUAL_FAR.format(**mutual), "ascii")
    try:
        own_pids = asyncio.run(_start_mtls_proxies(directory, own_near, own_far, first))
        with (
            started("haproxy", "-db", "-f", str(directory / "backends.cfg")),
            started("haproxy", "-db", "-f", str(directory / "far.cfg")) as far_pid,
            started("haproxy", "-db", "-f", str(directory / "near.cfg")) as near_pid,
            started("haproxy", "-db", "-f", str(directory / "haproxy.cfg")) as ha_pid,
            started(sys.executable, "-c", _SENDER, str(sender)),
            started(sys.executable, "-c", _ASYNCIO, str(relay_port), str(first)) as plain_pid,
        ):
            own_pid = asyncio.run(
                _start_proxy(directory, node_proxy, node_proxy_large, backends, sender)
            )
            for port in (first, second, sender, ha, node_proxy, relay_port, ha_near, own_near):
                until(lambda port=port: _is_listening(port), seconds=20, what=f"port {port}")
            routes = [
                Route("direct", first),
                Route("HAProxy", ha, (ha_pid,)),
                Route("nomadpy", node_proxy, (own_pid,)),
                Route("asyncio protocols", relay_port, (plain_pid,)),
                Route("two HAProxies, mutual TLS", ha_near, (near_pid, far_pid)),
                Route("two of nomadpy, mutual TLS", own_near, own_pids),
            ]
            measure(
                options,
                routes,
                {"direct": sender, "HAProxy": ha_large, "nomadpy": node_proxy_large},
            )
    finally:
        # The node's proxy exits when its directory is removed.
        shutil.rmtree(directory)


if __name__ == "__main__":
    main()
