"""Measure check-and-set variable writes over HTTP, with one key per client.

python -m bench.variables [--seconds 10] [--clients 1,64] [--where dev,cluster] [--json]

`dev` is one server without fsync. `cluster` is three server processes with mutual TLS on loopback, two of which sync
each write. Clients keep one connection each and are spread over the servers, so two thirds of the writes are forwarded.
Each write uses the previous one's index, and a rejection counts as an error. The clients share one process; if its CPU
share is near 1, it is the bottleneck.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import json
import os
import signal
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import aiohttp
import msgspec
import psutil

from bench import interrupt
from nomadpy.demo.client import ApiClient, ApiError, until
from nomadpy.demo.cluster import LocalCluster, free_ports

WARM_S = 1.0


class Target(msgspec.Struct):
    """A write target. processes: those whose CPU time is counted, leader first."""

    name: str
    addresses: list[str]
    processes: list[int]
    tls: ssl.SSLContext | None = None


class Result(msgspec.Struct):
    """Times in milliseconds. cpu_us: total server CPU time per response. client_share: a fraction of one core."""

    where: str
    clients: int
    answers_s: float
    p50_ms: float
    p99_ms: float
    max_ms: float
    cpu_us: float
    client_share: float
    errors: int


async def measure(target: Target, clients: int, seconds: float) -> Result:
    """Write with `clients` clients for a while, after a warm-up."""
    latencies: list[float] = []
    errors = 0
    begin = 0.0
    end = 0.0

    async def work(session: aiohttp.ClientSession, number: int) -> None:
        nonlocal errors
        address = target.addresses[number % len(target.addresses)]
        path = f"{address}/v1/var/bench/{target.name}/{clients}/{number}"
        async with session.get(path) as response:
            existing = await response.json(content_type=None) if response.status == 200 else {}
        index = existing.get("ModifyIndex", 0)
        count = 0
        while (now := time.perf_counter()) < end:
            count += 1
            body = {"Items": {"count": str(count), "text": "x" * 100}}
            async with session.put(path, params={"cas": index}, json=body) as response:
                reply = await response.json(content_type=None)
                if response.status != 200:
                    errors += 1
                index = reply["ModifyIndex"]
            if now >= begin:
                latencies.append(time.perf_counter() - now)

    connector = aiohttp.TCPConnector(limit=0, ssl=target.tls or False)
    async with aiohttp.ClientSession(connector=connector) as session:
        begin = time.perf_counter() + WARM_S
        end = begin + seconds
        async with asyncio.TaskGroup() as group:
            for number in range(clients):
                group.create_task(work(session, number))
            await asyncio.sleep(WARM_S)
            before, client_cpu_s = _cpu_s(target.processes), time.process_time()
            await asyncio.sleep(seconds)
            used = _cpu_s(target.processes) - before
            client_share = (time.process_time() - client_cpu_s) / seconds
    latencies.sort()
    return Result(
        where=target.name,
        clients=clients,
        answers_s=len(latencies) / seconds,
        p50_ms=latencies[len(latencies) // 2] * 1000,
        p99_ms=latencies[int(len(latencies) * 0.99)] * 1000,
        max_ms=latencies[-1] * 1000,
        cpu_us=used / len(latencies) * 1e6,
        client_share=client_share,
        errors=errors,
    )


@contextlib.contextmanager
def dev_agent(directory: Path) -> Iterator[Target]:
    """A fresh development agent."""
    http, rpc, serf = free_ports(3)
    config = directory / "agent.json"
    config.write_text(
        json.dumps({"ports": {"http": http, "rpc": rpc, "serf": serf}, "log_level": "WARN"})
    )
    environment = {k: v for k, v in os.environ.items() if not k.startswith("NOMAD_")}
    with (directory / "agent.log").open("wb") as log:
        process = subprocess.Popen(
            [sys.executable, "-m", "nomadpy", "agent", "-dev", "-config", str(config)],
            stdout=log,
            stderr=log,
            env=environment,
        )
    try:
        _await_writes(ApiClient(f"127.0.0.1:{http}"))
        yield Target("dev", [f"http://127.0.0.1:{http}"], [process.pid])
    finally:
        process.send_signal(signal.SIGTERM)
        process.wait(15)


@contextlib.contextmanager
def cluster(directory: Path) -> Iterator[Target]:
    """Three servers with mutual TLS."""
    with LocalCluster(directory, servers=3, clients=0) as local_cluster:
        local_cluster.prepare()
        local_cluster.start()
        leader = local_cluster.wait_leader()
        _await_writes(local_cluster.api(leader))
        files = local_cluster.environment(leader)
        tls = ssl.create_default_context(cafile=files["NOMAD_CACERT"])
        tls.load_cert_chain(files["NOMAD_CLIENT_CERT"], files["NOMAD_CLIENT_KEY"])
        servers = [leader, *(s for s in local_cluster.servers if s is not leader)]
        yield Target(
            "cluster", [f"https://{s.http}" for s in servers], [s.pid for s in servers], tls
        )


SETUPS = {"dev": dev_agent, "cluster": cluster}


def _await_writes(api: ApiClient) -> None:
    def poll() -> bool:
        try:
            return api.send("PUT", "/v1/var/bench/ready", {"Items": {"a": "b"}}).status == 200
        except ApiError:
            return False

    until(poll, seconds=30, what="the first write")


def _cpu_s(pids: list[int]) -> float:
    times = [psutil.Process(pid).cpu_times() for pid in pids]
    return sum(t.user + t.system for t in times)


def main() -> None:
    interrupt.install_handlers()
    parser = argparse.ArgumentParser(
        description="variables over HTTP, check-and-set on distinct keys"
    )
    parser.add_argument("--seconds", type=float, default=10.0)
    parser.add_argument("--clients", default="1,64")
    parser.add_argument("--where", default="dev,cluster")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    results: list[Result] = []
    for where in options.where.split(","):
        with (
            tempfile.TemporaryDirectory() as directory,
            SETUPS[where](Path(directory) / "") as target,
        ):
            for clients in map(int, options.clients.split(",")):
                result = asyncio.run(measure(target, clients, options.seconds))
                results.append(result)
                if not options.json:
                    _show(result)
    if options.json:
        rows: list[Any] = [msgspec.to_builtins(r) for r in results]
        print(json.dumps(rows, indent=2))


def _show(r: Result) -> None:
    print(
        f"{r.where:8} {r.clients:3} clients: {r.answers_s:6.0f} answers/s  p50 {r.p50_ms:6.2f} ms  "
        f"p99 {r.p99_ms:6.2f} ms  max {r.max_ms:6.1f} ms  {r.cpu_us:5.0f} us of server CPU per response  "
        f"client {r.client_share:.0%}  errors {r.errors}",
        flush=True,
    )


if __name__ == "__main__":
    main()
