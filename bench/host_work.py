"""The work that `side_by_side` gives to one host after `docker swarm init` or `nomadpy cluster init`.

Each product gets an isolated host with a private Docker daemon, and is driven by its own CLI.
"""

import functools
import os
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import msgspec
import psutil

from bench import isolated_host, process_usage
from bench.comparison import Direction, Measurement
from bench.products import Product
from bench.task_work import IMAGE, TASK_TIMEOUT_S, Sizes
from nomadpy.demo.client import until
from nomadpy.demo.dockerd import make_image, start_private

SWARM = Product("Swarm", "docker")

_JOB = """
job "{name}" {{
  group "g" {{
    count = {count}
    update {{
      max_parallel     = 2
      min_healthy_time = "0s"
    }}
    restart {{
      delay = "0s"
    }}
    task "t" {{
      driver      = "docker"
      kill_signal = "SIGKILL"
      resources {{
        cpu    = 10
        memory = 32
      }}
      config {{
        image   = "{image}"
        command = "sleep"
        args    = ["900"]
        labels  = {{ release = "{release}" }}
      }}
    }}
  }}
}}
"""


def measure(product: Product, sizes: Sizes) -> list[Measurement]:
    """Raises RuntimeError with the host's errors."""
    with tempfile.TemporaryDirectory(prefix="nomadpy-bench-") as directory:
        Path(directory).chmod(0o755)
        request = msgspec.json.encode((product, sizes, directory)).decode()
        output = isolated_host.run_module("bench.host_work", request)
    return msgspec.json.decode(output, type=list[Measurement])


def _docker(arguments: str) -> str:
    return isolated_host.run(["docker", *arguments.split()]).stdout


class _Swarm:
    def __init__(self) -> None:
        # Given a name, Swarm would query a registry at every start.
        self._image = _docker(f"images --quiet --no-trunc {IMAGE}")

    def install(self) -> None:
        _docker("swarm init --advertise-addr 127.0.0.1")

    def deploy(self, name: str, count: int) -> None:
        _docker(
            f"service create --detach --no-resolve-image --name {name} --replicas {count} "
            f"--container-label release={name} --restart-delay 0s --stop-signal KILL "
            f"--update-parallelism 2 --update-monitor 0s {self._image} sleep 900"
        )

    def update(self, name: str, count: int, release: str) -> None:
        _docker(
            f"service update --detach --no-resolve-image --replicas {count} "
            f"--container-label-add release={release} {name}"
        )

    def list_workloads(self) -> None:
        _docker("service ls")


class _Nomadpy:
    def __init__(self, executable: str, directory: Path) -> None:
        self._executable = executable
        self._data, self._job_file = directory / "node", directory / "job.hcl"

    def install(self) -> None:
        isolated_host.run(
            [self._executable, "cluster", "init", "-no-service", f"-data-dir={self._data}"]
        )

    def deploy(self, name: str, count: int) -> None:
        self.update(name, count, release=name)

    def update(self, name: str, count: int, release: str) -> None:
        self._job_file.write_text(_JOB.format(name=name, count=count, image=IMAGE, release=release))
        self._cli("job", "run", "-detach", str(self._job_file))

    def list_workloads(self) -> None:
        self._cli("job", "status")

    def _cli(self, *arguments: str) -> None:
        login = str(self._data / "config/admin.env")
        isolated_host.run(["sh", "-c", '. "$0"; exec "$@"', login, self._executable, *arguments])


def _steps(host: _Swarm | _Nomadpy, docker: Any, sizes: Sizes) -> Iterator[Measurement]:
    def running(release: str) -> set[str]:
        return {row["Id"] for row in docker.containers(filters={"label": f"release={release}"})}

    def start_s(release: str, count: int, action: Callable[[], object]) -> float:
        """Return the time until that many new containers of a release are running."""
        earlier = running(release)
        return _timed(action, lambda: len(running(release) - earlier) == count)

    def deploy_s(name: str, count: int) -> float:
        return start_s(name, count, functools.partial(host.deploy, name, count))

    docker_mb = process_usage.pss_mb(_daemons())
    yield Measurement(
        "Create a cluster and run 1 container", "s", _timed(host.install) + deploy_s("first", 1)
    )
    yield from _idle(docker_mb, sizes.idle_s)
    listings = [_timed(host.list_workloads) for _ in range(9)]
    yield Measurement("List workloads with the CLI", "s", statistics.median(listings))
    starts = [deploy_s(f"single{number}", 1) for number in range(3)]
    yield Measurement("Start 1 container", "s", statistics.median(starts))
    count = sizes.containers
    yield Measurement(f"Start {count} containers", "s", deploy_s("many", count))
    plain_s = start_s("plain", count, lambda: _docker_run("plain", count))
    yield Measurement("The same with concurrent `docker run`", "s", plain_s, Direction.NEITHER)
    update_s = start_s("next", count, lambda: host.update("many", count, "next"))
    yield Measurement(f"Replace {count} containers, 2 at a time", "s", update_s)
    restart_s = start_s("first", 1, lambda: docker.kill(*running("first")))
    yield Measurement("Restart a killed container", "s", restart_s)


def _idle(docker_mb: float, seconds: float) -> Iterator[Measurement]:
    time.sleep(seconds)
    daemons = _daemons()
    before_s = process_usage.cpu_s(daemons)
    time.sleep(seconds)
    percent = (process_usage.cpu_s(daemons) - before_s) / seconds * 100
    work = "Idle with 1 container"
    yield Measurement(work, "% of a core, with Docker's", percent)
    yield Measurement(work, "PSS added to Docker's, MiB", process_usage.pss_mb(daemons) - docker_mb)


def _docker_run(release: str, count: int) -> None:
    command = f"run --detach --stop-signal KILL --label release={release} {IMAGE} sleep 900"
    with ThreadPoolExecutor(count) as pool:
        list(pool.map(_docker, [command] * count))


def _timed(action: Callable[[], object], is_done: Callable[[], bool] = lambda: True) -> float:
    started_at = time.monotonic()
    action()
    until(is_done, seconds=TASK_TIMEOUT_S, what="running containers", every_s=0.02)
    return time.monotonic() - started_at


def _daemons() -> list[psutil.Process]:
    """Return the host's processes, except for the benchmark and the containers."""
    others = (p for p in psutil.process_iter() if p.pid not in (1, os.getpid()))
    return process_usage.without(others, name="sleep")


def _measure_inside(product: Product, sizes: Sizes, directory: str) -> list[Measurement]:
    docker = start_private(Path(directory, "docker"))
    try:
        os.environ["DOCKER_HOST"] = docker.endpoint
        make_image(docker, IMAGE)
        host = _Swarm() if product == SWARM else _Nomadpy(product.executable, Path(directory))
        return list(_steps(host, docker.client().api, sizes))
    finally:
        # Docker removes its containers' cgroups, which would outlive the namespaces.
        docker.close()


if __name__ == "__main__":
    if not isolated_host.is_inside():
        raise SystemExit("Run `./run bench side_by_side swarm` instead.")
    _request = msgspec.json.decode(sys.argv[1], type=tuple[Product, Sizes, str])
    print(msgspec.json.encode(_measure_inside(*_request)).decode())
