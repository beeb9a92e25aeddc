"""Time the setup of fresh lab hosts, next to Docker Swarm, which also has to install Docker on each. It needs root.

Packages come from a local disk, so downloads cost nothing. The hosts share this machine's cores. The products alternate.
"""

import argparse
import contextlib
import os
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from jepsen_style.lab.host import Host
from jepsen_style.lab.lab import on_each, running_lab

from bench.comparison import Direction, Measurement, table
from tests.support.drill.laptop import Laptop

_DOCKER = (
    "apt-get update && DEBIAN_FRONTEND=noninteractive "
    "apt-get install -y --no-install-recommends docker.io '?exact-name(docker-cli)' apparmor"
)


@contextlib.contextmanager
def _fresh_hosts() -> Iterator[tuple[Laptop, list[Host]]]:
    with tempfile.TemporaryDirectory() as logs, running_lab(Path(logs)) as lab:
        laptop = Laptop(lab, "project")
        yield laptop, [laptop.rent_server(f"h{number}", "fresh") for number in (1, 2, 3)]


def _timed(work: str, action: Callable[[], object]) -> list[Measurement]:
    started = time.monotonic()
    action()
    return [
        Measurement(work, "seconds", time.monotonic() - started),
        Measurement(work, "load average", os.getloadavg()[0], Direction.NEITHER),
    ]


def _swarm() -> list[Measurement]:
    with _fresh_hosts() as (_, (first, *others)):

        def run(host: Host, arguments: str) -> None:
            host.run(f"{_DOCKER} && docker swarm {arguments}")

        rows = _timed("first host", lambda: run(first, "init"))
        token = first.run("docker swarm join-token -q manager").strip()
        join = f"join --token {token} {first.address}:2377"
        return rows + _timed("two more", lambda: on_each(others, lambda host: run(host, join)))


def _nomadpy() -> list[Measurement]:
    with _fresh_hosts() as (laptop, hosts):
        first, *others = (f"root@{host.address}" for host in hosts)
        init = f"nomadpy cluster init -ssh {first}"
        add = f"nomadpy cluster add -server -client {' '.join(others)}"
        laptop.type_in(f"{init} -dry-run")  # This compiles the CLI.
        rows = _timed("first host", lambda: laptop.type_in(init))
        laptop.type_in("nomadpy network enable -allow-unencrypted")
        return rows + _timed("two more", lambda: laptop.type_in(add))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    swarm, ours = list[Measurement](), list[Measurement]()
    for _ in range(parser.parse_args().rounds):
        swarm += _swarm()
        with contextlib.redirect_stdout(None):
            ours += _nomadpy()
        print(table("Swarm", swarm, ours), end="\n\n", flush=True)


if __name__ == "__main__":
    main()
