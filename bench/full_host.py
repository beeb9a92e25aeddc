"""Measure the agent's CPU time while one host fills up with services. Needs root, Docker and HAProxy.

    ./run bench full_host [--services 100] [--check http|script]

Each service is a job with one container in a bridge network, a check every 10 seconds, and an HTTPS route. The last
five services of the first ten, and five more on the full host, are added one at a time. Their cost excludes what the
idle agent would have used in that time. "Commands" are the programs that the agent ran, such as CNI plugins and nft.
"""

import argparse
import contextlib
import http.client
import os
import socket
import ssl
import statistics
import time
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from bench import isolated_host, process_usage
from bench.single_host import IMAGE, TIMEOUT_S, SingleHost, job, single_host, web_service
from nomadpy.demo.client import until
from nomadpy.runtime.units import SECOND

FEW, SINGLES = 10, 5
SETTLE_S = 16
"""New tasks are sampled more often for 15 seconds."""
_CHECKS = {
    "http": {"Type": "http", "Path": "/hostname"},
    "script": {"Type": "script", "Command": "true", "TaskName": "main"},
}


class Cost(NamedTuple):
    """CPU time, and the wall time in which it was used."""

    agent_s: float
    commands_s: float
    wall_s: float


def _cost(host: SingleHost, work: Callable[[], None]) -> Cost:
    def so_far() -> Cost:
        times = host.agent().cpu_times()
        commands_s = times.children_user + times.children_system
        return Cost(process_usage.cpu_s([host.agent()]) - commands_s, commands_s, time.monotonic())

    before = so_far()
    work()
    return Cost(*(end - start for start, end in zip(before, so_far(), strict=True)))


def _service(name: str, check: str) -> dict[str, Any]:
    return job(
        name,
        "docker",
        {"image": IMAGE, "args": ["httpd", "-f", "-h", "/etc"]},
        Networks=[{"Mode": "bridge", "DynamicPorts": [{"Label": "http", "To": 80}]}],
        Services=[web_service(name, _CHECKS[check])],
        Update={
            "MinHealthyTime": SECOND,
            "HealthyDeadline": TIMEOUT_S * SECOND,
            "ProgressDeadline": 0,
        },
    )


def _is_served(name: str) -> bool:
    tls = ssl.create_default_context(cafile=os.environ["NOMAD_CACERT"])
    with contextlib.closing(http.client.HTTPConnection(f"{name}.example.org")) as client:
        try:
            connection = socket.create_connection(("127.0.0.1", 443), timeout=10)
            client.sock = tls.wrap_socket(connection, server_hostname=client.host)
            client.request("GET", "/hostname")
            return client.getresponse().status == 200
        except OSError:
            return False


def _measure(host: SingleHost, services: int, check: str, idle_s: float) -> None:
    def start(*numbers: int) -> None:
        names = [f"web-{number}" for number in numbers]
        host.deploy([_service(name, check) for name in names])
        for name in names:
            until(partial(_is_served, name), seconds=TIMEOUT_S, what=name, every_s=0.5)

    def add_singly(first: int) -> list[Cost]:
        return [_cost(host, partial(start, first + n)) for n in range(SINGLES)]

    def idle(count: int) -> Cost:
        time.sleep(SETTLE_S)
        cost = _cost(host, partial(time.sleep, idle_s))
        _row(f"Idle with {count}, % of a core", *(100 * s / cost.wall_s for s in cost[:2]))
        return cost

    print("| Work | Agent | Commands |\n|---|---|---|")
    start(*range(FEW - SINGLES))
    _addition_row(FEW, add_singly(FEW - SINGLES), idle(FEW))
    cost = _cost(host, partial(start, *range(FEW, services)))
    _row(f"Start {services - FEW} in {cost.wall_s:.0f}s, CPU seconds", *cost[:2])
    idle_cost = idle(services)
    _addition_row(services, add_singly(services), idle_cost)


def _addition_row(count: int, costs: list[Cost], idle: Cost) -> None:
    _row(
        f"Add one at {count}, CPU seconds",
        statistics.median(c.agent_s - idle.agent_s * c.wall_s / idle.wall_s for c in costs),
        statistics.median(c.commands_s - idle.commands_s * c.wall_s / idle.wall_s for c in costs),
    )


def _row(work: str, agent: float, commands: float) -> None:
    print(f"| {work} | {agent:.3g} | {commands:.3g} |")


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--services", type=int, default=100)
    parser.add_argument("--check", choices=_CHECKS, default="http")
    parser.add_argument("--idle-seconds", type=float, default=60)
    options = parser.parse_args()
    if options.services <= FEW:
        parser.error(f"--services must be more than {FEW}")
    isolated_host.rerun_inside("bench.full_host")
    with single_host() as host:
        _measure(host, options.services, options.check, options.idle_seconds)


if __name__ == "__main__":
    main()
