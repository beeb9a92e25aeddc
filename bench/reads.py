"""Measure read requests per second of server CPU time.

    ./run bench reads [--nodes 1000] [--jobs 1000] [--count 10] [--seconds 2] [--only PATH]
                      [--against http://HOST:PORT --against-pid PID] [--access-control] [--turns 1]

One plain HTTP server with simulated nodes is filled with --jobs jobs of --count allocations. One connection requests
each path for --seconds, and the server's idle usage is subtracted. CPU time is independent of other load, but
comparable only on the same machine. --against runs the same jobs and requests on another local server. --access-control
adds a second server that is queried with a client token and a policy. With --turns, the servers alternate on each path,
so that background load affects them equally.
"""

import argparse
import asyncio
import contextlib
import http.client
import json
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import aiohttp

from bench import interrupt
from bench.placement import Api, Target, many_small, one_server, servers, simulated_nodes
from nomadpy.demo.cluster import HOST

IDLE_S = 5.0


class Connection:
    """A keep-alive connection."""

    def __init__(self, base: str, headers: dict[str, str] | None = None) -> None:
        """headers: sent with every request."""
        parts = urlsplit(base)
        self._headers = headers or {}
        self._http = http.client.HTTPConnection(parts.hostname or "", parts.port, timeout=120)

    def get(self, path: str) -> bytes:
        """Return a GET's body. Like the other methods, raises RuntimeError if the request is rejected."""
        return self._send("GET", path, None)[0]

    def page(self, path: str) -> tuple[bytes, str]:
        """The body of a GET, and the token of the next page."""
        return self._send("GET", path, None)

    def send(self, method: str, path: str, body: object) -> bytes:
        """Send a write and return the response body. Bytes are sent without encoding."""
        data = body if isinstance(body, bytes) else json.dumps(body).encode()
        return self._send(method, path, data)[0]

    def _send(self, method: str, path: str, data: bytes | None) -> tuple[bytes, str]:
        self._http.request(method, path, data, self._headers)
        response = self._http.getresponse()
        body = response.read()
        if response.status != 200:
            raise RuntimeError(f"{method} {path}: {response.status} {body[:200]!r}")
        return body, response.headers.get("X-Nomad-NextToken", "")


def paths_of(connection: Connection, job_id: str) -> list[str]:
    """Return the paths to request, using the IDs of existing objects."""
    alloc = json.loads(connection.get(f"/v1/job/{job_id}/allocations"))[0]["ID"]
    return [
        "/v1/status/leader",
        f"/v1/job/{job_id}",
        f"/v1/allocation/{alloc}",
        "/v1/jobs",
        "/v1/nodes",
        "/v1/allocations",
        "/v1/jobs?per_page=100",
        "/v1/allocations?per_page=100",
    ]


def run_requests(target: Target, path: str, seconds: float, idle_cores: float) -> tuple[int, float]:
    """Return the number of requests served and the server's CPU seconds."""
    connection = Connection(target.base, target.headers)
    connection.get(path)
    requests, cpu_s, started_at = 0, target.cpu_s(), time.perf_counter()
    while time.perf_counter() - started_at < seconds or requests < 3:
        connection.get(path)
        requests += 1
    elapsed = time.perf_counter() - started_at
    used_s = target.cpu_since(cpu_s)
    return requests, elapsed if used_s is None else max(0.01, used_s - idle_cores * elapsed)


def idle_cores(target: Target) -> float:
    """Return the cores that the idle server uses."""
    cpu_s = target.cpu_s()
    time.sleep(IDLE_S)
    return (target.cpu_since(cpu_s) or 0.0) / IDLE_S


async def place(target: Target, options: argparse.Namespace) -> None:
    """Fill the server."""
    async with aiohttp.ClientSession() as session:
        await many_small(Api(session, target), target, "reads-", options.jobs, options.count, 16)


def measure(targets: list[Target], options: argparse.Namespace) -> dict[str, dict[str, float]]:
    """Requests per CPU second by target and path; the IDs in a path are replaced by ID."""
    job_id = f"reads-{0:05}"
    paths = [paths_of(Connection(target.base, target.headers), job_id) for target in targets]
    idle = [idle_cores(target) for target in targets]
    rates: dict[str, dict[str, float]] = {target.name: {} for target in targets}
    for equivalent_paths in zip(*paths, strict=True):
        name = "/".join(
            "ID" if len(p) == 36 or p == job_id else p for p in equivalent_paths[0].split("/")
        )
        if options.only not in name:
            continue
        requests, used_s = dict.fromkeys(rates, 0), dict.fromkeys(rates, 0.0)
        # Alternate, so that background load affects all targets equally.
        for _ in range(options.turns):
            for target, path, cores in zip(targets, equivalent_paths, idle, strict=True):
                count, cpu_s = run_requests(target, path, options.seconds / options.turns, cores)
                requests[target.name] += count
                used_s[target.name] += cpu_s
        for target in targets:
            rates[target.name][name] = requests[target.name] / used_s[target.name]
    return rates


@contextlib.contextmanager
def with_access_control(directory: Path, options: argparse.Namespace) -> Iterator[Target]:
    """Run a populated server that is queried with a client token and a policy."""
    with one_server(directory, more="acl {\n  enabled = true\n}\n") as daemon:
        base = f"http://{daemon.http}"
        root = json.loads(Connection(base).send("PUT", "/v1/acl/bootstrap", {}))["SecretID"]
        target = Target("with access control", base, [daemon.pid], None, token=root)
        rules = 'namespace "default" { policy = "read" }\nnode { policy = "read" }'
        operator = Connection(base, target.headers)
        operator.send("PUT", "/v1/acl/policy/reader", {"Name": "reader", "Rules": rules})
        created = operator.send("PUT", "/v1/acl/token", {"Type": "client", "Policies": ["reader"]})
        with simulated_nodes(options, [f"{HOST}:{daemon.rpc_port}"], []):
            asyncio.run(place(target, options))
            target.token = json.loads(created)["SecretID"]
            yield target


def main() -> None:
    interrupt.install_handlers()
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--nodes", type=int, default=1000)
    parser.add_argument("--shape", default="big")
    parser.add_argument("--mode", default="static", choices=("static", "live"))
    parser.add_argument("--jobs", type=int, default=1000)
    parser.add_argument("--count", type=int, default=10)
    parser.add_argument("--seconds", type=float, default=2.0)
    parser.add_argument("--only", default="", help="paths that contain this text")
    parser.add_argument("--against", default="", help="another server's http://HOST:PORT")
    parser.add_argument("--against-pid", type=int, default=0, help="its process, on this machine")
    parser.add_argument(
        "--access-control", action="store_true", help="a second server, with tokens"
    )
    parser.add_argument("--turns", type=int, default=1, help="parts of --seconds")
    options = parser.parse_args()
    with (
        tempfile.TemporaryDirectory(prefix="nomadpy-reads-") as directory,
        contextlib.ExitStack() as others,
        servers(Path(directory), 1) as (target, addresses, flags),
        simulated_nodes(options, addresses, flags),
    ):
        asyncio.run(place(target, options))
        targets = [target]
        if options.against:
            base = options.against.rstrip("/")
            other = Target(base, base, [options.against_pid], None, ours=False)
            asyncio.run(place(other, options))
            targets.append(other)
        if options.access_control:
            second = Path(directory) / "second"
            second.mkdir()
            targets.append(others.enter_context(with_access_control(second, options)))
        columns = measure(targets, options)
    print("Requests per second of the server's CPU time\n")
    print("| GET | " + " | ".join(columns) + " |")
    print("|---|" + "---|" * len(columns))
    for path in next(iter(columns.values())):
        cells = [f"{rates[path]:,.{0 if rates[path] >= 10 else 1}f}" for rates in columns.values()]
        print(f"| {path} | " + " | ".join(cells) + " |")


if __name__ == "__main__":
    main()
