"""Measure how expensive requests affect ordinary readers.

./run bench pressure [--servers 3] [--size 100000] [--nodes 1000] [--readers 50] [--seconds 300]

The servers are filled with 1,000-allocation jobs. One process loops over the most expensive requests: a plan, an
explanation, a simulated node loss, full lists, a filter, oversized jobs, and a write that wakes many queries, each on a
new connection. Other clients read a job, a node or the leader's address once per second on separate connections. Prints
their latencies, and the numbers of nodes marked down and of elections, which must both be 0.
"""

import argparse
import asyncio
import multiprocessing
import tempfile
import time
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import quote

import aiohttp

from bench import interrupt
from bench.placement import Api, Target, job, one_large, servers, simulated_nodes

IN_ONE_JOB = 1000
WAITING = 100
"""The number of blocking queries on one list."""
CONNECT_S = 2.0
"""The time allowed for a burst of clients to connect."""


class Span(NamedTuple):
    started_s: float
    took_s: float

    def overlaps(self, other: Span) -> bool:
        return -other.took_s < other.started_s - self.started_s < self.took_s


async def wake_many(api: Api, target: Target) -> None:
    """Start blocking queries on the job list, then change it."""
    template = job("waking", 1, "batch", "raw_exec")
    # It has no evaluation, which would change the list once more.
    template["Job"]["ParameterizedJob"] = {}
    written = await api.request("PUT", "/v1/jobs", template)
    path = f"/v1/jobs?index={written['JobModifyIndex']}"
    async with aiohttp.ClientSession() as session, asyncio.TaskGroup() as group:
        for _ in range(WAITING):
            group.create_task(Api(session, target).size(path))
        await asyncio.sleep(CONNECT_S)
        await api.request("DELETE", "/v1/job/waking?purge=true")


async def submit_over_limit(api: Api, registration: dict[str, Any]) -> None:
    """Submit a job that exceeds a limit."""
    try:
        await api.request("PUT", "/v1/jobs", registration)
    except RuntimeError:
        return
    raise SystemExit(f"the job {registration['Job']['ID']} was accepted")


async def expensive(api: Api, target: Target, end: float) -> dict[str, list[Span]]:
    """Cycle through the expensive requests until `end`, and return their durations by name."""
    job_spec = job("pressure-0", IN_ONE_JOB + 1, "service", "raw_exec")
    nodes = await api.request("GET", "/v1/nodes?per_page=1")
    pattern = quote('ID matches "^(a+)+$"')
    spans: dict[str, list[Span]] = {}
    wide = job("wide", 1, "batch", "raw_exec")
    (group,) = wide["Job"]["TaskGroups"]
    wide["Job"]["TaskGroups"] = [{**group, "Name": f"g{number}"} for number in range(100_000)]
    steps: dict[str, Any] = {
        "plan": lambda: api.request("PUT", "/v1/job/pressure-0/plan", {**job_spec, "Diff": True}),
        "explain": lambda: api.request("GET", "/v1/job/pressure-0/explain"),
        "simulate": lambda: api.request("PUT", "/v1/simulate", {"NodesDown": [nodes[0]["ID"]]}),
        "all allocations": lambda: api.size("/v1/allocations"),
        "all jobs": lambda: api.size("/v1/jobs"),
        "statuses of all jobs": lambda: api.size("/v1/jobs/statuses"),
        "filter allocations": lambda: api.size(f"/v1/allocations?filter={pattern}"),
        "a count of ten million": lambda: submit_over_limit(
            api, job("many", 10**7, "batch", "raw_exec")
        ),
        "100,000 groups": lambda: submit_over_limit(api, wide),
        "a write that wakes many": lambda: wake_many(api, target),
    }
    while time.monotonic() < end:
        for name, step in steps.items():
            started_at = time.monotonic()
            await step()
            spans.setdefault(name, []).append(Span(started_at, time.monotonic() - started_at))
    return spans


def press(target: Target, end: float, pipe: Connection) -> None:
    """Run `expensive` in this process, and send what it returns."""

    async def run() -> dict[str, list[Span]]:
        timeout = aiohttp.ClientTimeout(total=300)
        async with aiohttp.ClientSession(timeout=timeout) as session:
            return await expensive(Api(session, target), target, end)

    time.sleep(CONNECT_S)
    pipe.send(asyncio.run(run()))


async def reader(target: Target, path: str, end: float, delay: float) -> list[Span]:
    """Read once per second until `end`, and return the latencies."""
    spans: list[Span] = []
    await asyncio.sleep(delay)
    async with aiohttp.ClientSession() as session:
        api = Api(session, target)
        while time.monotonic() < end:
            started_at = time.monotonic()
            await api.size(path)
            spans.append(Span(started_at, time.monotonic() - started_at))
            await asyncio.sleep(max(0.0, 1 - spans[-1].took_s))
    return spans


async def measure(target: Target, options: argparse.Namespace) -> None:
    """Fill the servers, apply the load and print the results."""
    timeout = aiohttp.ClientTimeout(total=300)
    connector = aiohttp.TCPConnector(limit=0)
    async with aiohttp.ClientSession(timeout=timeout, connector=connector) as session:
        api = Api(session, target)
        for number in range(options.size // IN_ONE_JOB):
            await one_large(api, target, f"pressure-{number}", IN_ONE_JOB, "service")
        nodes = await api.request("GET", "/v1/nodes")
        paths = ["/v1/status/leader", "/v1/job/pressure-1", f"/v1/node/{nodes[0]['ID']}"]
        print(f"{options.size:,} allocations on {len(nodes):,} nodes", flush=True)
        term = await api.term()
        before = {node["ID"]: node["ModifyIndex"] for node in nodes}
        end = time.monotonic() + CONNECT_S + options.seconds
        # Use a separate process, so that handling large responses does not delay the readers.
        pipe, child_pipe = multiprocessing.Pipe()
        load_process = multiprocessing.get_context("fork").Process(
            target=press, args=(target, end, child_pipe), daemon=True
        )
        load_process.start()
        async with asyncio.TaskGroup() as group:
            reading = [
                group.create_task(
                    reader(target, paths[number % len(paths)], end, number / options.readers)
                )
                for number in range(options.readers)
            ]
        nodes = await api.request("GET", "/v1/nodes")
        elections = await api.term() - term
    load_spans: dict[str, list[Span]] = pipe.recv()
    load_process.join()
    reads = [span for task in reading for span in task.result()]
    print(
        "\n| expensive request | times | longest, s | slowest concurrent read, ms |\n|---|---|---|---|"
    )
    for name, spans in load_spans.items():
        overlapping = (read.took_s for read in reads if any(map(read.overlaps, spans)))
        longest_s = max(span.took_s for span in spans)
        print(
            f"| {name} | {len(spans)} | {longest_s:.1f} | {max(overlapping, default=0) * 1000:,.0f} |"
        )
    latencies = sorted(read.took_s for read in reads)
    print(f"\n| {options.readers} readers, {len(latencies):,} reads | |\n|---|---|")
    for name, value in (
        ("p50", latencies[len(latencies) // 2]),
        ("p99", latencies[len(latencies) * 99 // 100]),
        ("longest", latencies[-1]),
    ):
        print(f"| {name} | {value * 1000:,.0f} ms |")
    print(
        f"| nodes marked down | {sum(node['ModifyIndex'] != before[node['ID']] for node in nodes)} |"
    )
    print(f"| elections | {elections} |")


def main() -> None:
    interrupt.install_handlers()
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--servers", type=int, default=3, choices=(1, 3, 5))
    parser.add_argument("--size", type=int, default=100_000)
    parser.add_argument("--nodes", type=int, default=1000)
    parser.add_argument("--shape", default="big")
    parser.add_argument("--mode", default="static", choices=("static", "live"))
    parser.add_argument("--readers", type=int, default=50)
    parser.add_argument("--seconds", type=float, default=300.0)
    options = parser.parse_args()
    with (
        tempfile.TemporaryDirectory(prefix="nomadpy-pressure-") as directory,
        servers(Path(directory), options.servers) as (target, addresses, flags),
        simulated_nodes(options, addresses, flags),
    ):
        asyncio.run(measure(target, options))


if __name__ == "__main__":
    main()
