"""The work that `side_by_side` gives to clients: starting tasks, and idling with and without them."""

import contextlib
import re
import subprocess
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from bench import process_usage, products
from bench.comparison import Measurement
from bench.products import Agent, Product
from nomadpy.demo.dockerd import make_image, start_private

DRIVERS = ("raw_exec", "exec", "docker")
IMAGE = "busybox:local"
TASK_TIMEOUT_S = 240.0


@dataclass(frozen=True)
class Sizes:
    """`tasks` is for raw_exec. The other drivers start a fifth as many."""

    drivers: tuple[str, ...] = DRIVERS
    tasks: int = 50
    idle_s: float = 10.0

    @property
    def containers(self) -> int:
        return max(2, self.tasks // 5)


def measure_tasks(product: Product, sizes: Sizes) -> Iterator[Measurement]:
    """Start one task and then many with each driver, on a dev agent."""
    config = _small_chroot() if product.is_nomad else ""
    with (
        _docker() if "docker" in sizes.drivers else contextlib.nullcontext("") as docker_host,
        products.agent(product, config, flags=["-dev"], docker_host=docker_host) as agent,
    ):
        agent.wait_for_nodes(1)
        yield from _startup("Dev agent, until its node is ready", agent)
        yield from _idle("Idle dev agent", agent, sizes)
        for driver in sizes.drivers:
            burst_size = sizes.tasks if driver == "raw_exec" else sizes.containers
            yield from _start_tasks(f"Start 1 {driver} task", agent, agent, driver, 1)
            _stop_tasks(agent, driver, 1)
            _settle(sizes)
            empty_mb = _memory_mb(agent)
            yield from _start_tasks(
                f"Start {burst_size} {driver} tasks", agent, agent, driver, burst_size
            )
            work = f"Dev agent with {burst_size} {driver} tasks"
            yield from _idle(work, agent, sizes)
            yield Measurement(
                work, "added PSS per task, MiB", (_memory_mb(agent) - empty_mb) / burst_size
            )
            _stop_tasks(agent, driver, burst_size)


def measure_idle(product: Product, sizes: Sizes) -> Iterator[Measurement]:
    """Start a server and a client as separate processes, and leave them alone."""
    with products.servers(product, 1) as (server,):
        yield from _startup("Server, until it leads", server)
        yield from _idle("Idle server", server, sizes)
        with products.client(product, server) as client:
            server.wait_for_nodes(1)
            yield from _startup("Client, until its node is ready", client)
            yield from _idle("Idle client", client, sizes)
            tasks = f"{sizes.tasks} raw_exec tasks"
            yield from _start_tasks(
                f"Client starts {tasks}", server, client, "raw_exec", sizes.tasks
            )
            yield from _idle(f"Client with {tasks}", client, sizes)
            _stop_tasks(server, "raw_exec", sizes.tasks)


def _small_chroot() -> str:
    """Limit Nomad's chroot to what the task needs. By default it copies all of /usr, which can take minutes per task."""
    libraries = subprocess.run(["ldd", "/bin/sleep"], capture_output=True, text=True).stdout
    paths = ["/bin/sleep", "/etc/passwd", "/etc/group", *re.findall(r"/\S+", libraries)]
    entries = "".join(f'    "{Path(path).resolve()}" = "{path}"\n' for path in paths)
    return f"client {{\n  chroot_env {{\n{entries}  }}\n}}\n"


@contextlib.contextmanager
def _docker() -> Iterator[str]:
    """Run a private Docker daemon with the image, so that no agent touches the user's containers."""
    with tempfile.TemporaryDirectory(prefix="nomadpy-bench-", ignore_cleanup_errors=True) as name:
        try:
            with contextlib.closing(start_private(Path(name))) as docker:
                make_image(docker, IMAGE)
                yield docker.endpoint
        finally:
            products.unmount_below(Path(name))


def _startup(work: str, agent: Agent) -> Iterator[Measurement]:
    yield Measurement(work, "s", time.monotonic() - agent.started_at)
    yield Measurement(work, "CPU s", agent.cpu_s())


def _settle(sizes: Sizes) -> None:
    """Wait for deployments to become healthy and for unused supervisors to exit. Both take 10 seconds."""
    time.sleep(sizes.idle_s * 1.2)


def _idle(work: str, agent: Agent, sizes: Sizes) -> Iterator[Measurement]:
    _settle(sizes)
    processes = agent.processes()
    wakeups_before, cpu_s = (
        process_usage.wakeups_by_thread(processes),
        process_usage.cpu_s(processes),
    )
    time.sleep(sizes.idle_s)
    used_s = process_usage.cpu_s(processes) - cpu_s
    wakeups = sum(
        count - wakeups_before.get(thread, 0)
        for thread, count in process_usage.wakeups_by_thread(processes).items()
    )
    yield Measurement(work, "PSS, MiB", _memory_mb(agent))
    yield Measurement(work, "% of a core", used_s / sizes.idle_s * 100)
    yield Measurement(work, "wakeups/s", wakeups / sizes.idle_s)


def _memory_mb(agent: Agent) -> float:
    return process_usage.pss_mb(process_usage.without(agent.processes(), name="sleep"))


def _start_tasks(
    work: str, server: Agent, client: Agent, driver: str, count: int
) -> Iterator[Measurement]:
    job_id = _job_id(driver, count)
    cpu_s, started_at = client.cpu_s(), time.monotonic()
    server.api.put("/v1/jobs", _job(job_id, driver, count))
    _wait_until_running(server, job_id, count)
    yield Measurement(work, "s", time.monotonic() - started_at)
    used_s = client.cpu_s() - cpu_s
    yield Measurement(work, "CPU ms per task", used_s / count * 1000)


def _stop_tasks(server: Agent, driver: str, count: int) -> None:
    job_id = _job_id(driver, count)
    server.api.delete(f"/v1/job/{job_id}")
    _wait_until_running(server, job_id, 0)
    server.api.send("PUT", "/v1/system/gc", timeout_s=TASK_TIMEOUT_S)
    time.sleep(2)


def _wait_until_running(server: Agent, job_id: str, count: int) -> None:
    def are_running() -> bool:
        summary = server.api.get(f"/v1/job/{job_id}/summary")["Summary"]["g"]
        if summary["Failed"]:
            allocations = server.api.get(f"/v1/job/{job_id}/allocations")
            failed = next(alloc for alloc in allocations if alloc["ClientStatus"] == "failed")
            raise RuntimeError(f"a task of {job_id} failed: {failed['TaskStates']}")
        return bool(summary["Running"] == count)

    server.wait_for(f"{count} running tasks of {job_id}", are_running, TASK_TIMEOUT_S)


def _job_id(driver: str, count: int) -> str:
    return f"{driver.replace('_', '')}-{count}"


def _job(job_id: str, driver: str, count: int) -> dict[str, Any]:
    config = (
        {"image": IMAGE, "command": "sleep"} if driver == "docker" else {"command": "/bin/sleep"}
    )
    task = {
        "Name": "t",
        "Driver": driver,
        "Config": {**config, "args": ["900"]},
        "KillTimeout": 10**8,
        "Resources": {"CPU": 10, "MemoryMB": 32},
    }
    group = {"Name": "g", "Count": count, "EphemeralDisk": {"SizeMB": 110}, "Tasks": [task]}
    return {"Job": {"ID": job_id, "Datacenters": ["dc1"], "TaskGroups": [group]}}
