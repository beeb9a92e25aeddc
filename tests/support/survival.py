"""Kill a real agent at random times, and check its tasks and the host after each kill.

The seed determines the order of jobs, changes and waits. The exact point of a kill also depends on the machine's
timing.
"""

import contextlib
import itertools
import os
import random
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import msgspec
from jepsen_style.host_objects import HostObjects, objects_of

from nomadpy.demo.client import until
from nomadpy.demo.dockerd import Docker, make_image, start_private
from nomadpy.demo.leftovers import allocations_below, processes_of, remove_folder
from nomadpy.faults.task_processes import live_tasks
from tests.support.network_namespaces import Neighbor, own_network
from tests.support.real_cluster import (
    SECOND,
    Json,
    RealCluster,
    contained,
    group,
    isolated,
    job,
    shell,
)
from tests.support.safeguards import lifted

BRIDGE = f"nps{os.getpid()}"
LEASES = Path("/var/lib/cni/networks") / BRIDGE
MAX_JOBS = 3
SETTLED_S = 180.0
RESTARTS = {"Attempts": 50, "Interval": 3600 * SECOND, "Delay": SECOND // 10, "Mode": "fail"}
# The shell handles the signal immediately; a container's PID 1 would otherwise ignore it.
WAITS = "trap 'exit 0' TERM INT; sleep 100000 & wait"

PREFIX = f"survive-{os.getpid()}-"
NUMBERS = itertools.count(1)
TASKS = ("apart", "boxed", "plain")
ALIVE = ("pending", "running")

Pids = dict[tuple[str, str], tuple[int, int]]


class SurvivalSite:
    """An isolated network, Docker daemon, and agent with its server."""

    def __init__(self, docker: Docker, cluster: RealCluster) -> None:
        self.docker = docker
        self.cluster = cluster
        self.image = make_image(docker)
        self.seen: set[str] = set()

    @property
    def agent(self) -> int:
        """The agent's PID."""
        return self.cluster.clients[0].pid

    def containers(self) -> list[str]:
        """Every container of the daemon."""
        with contextlib.closing(self.docker.client()) as client:
            containers = client.containers.list(all=True, ignore_removed=True)
            return sorted(container.name for container in containers)


@contextlib.contextmanager
def host(*, disk_mb: int = 0) -> Iterator[SurvivalSite]:
    """Yield a Host and remove it on exit. disk_mb: the size of the agent's own disk, or 0 for none."""
    with own_network(), contextlib.ExitStack() as undo:
        directory = Path(tempfile.mkdtemp(prefix="nomadpy-survive-"))
        undo.callback(remove_folder, directory)
        neighbor = Neighbor(directory / "neighbor", "outside", "10.98.0.1/24", "10.98.0.2/24")
        undo.callback(neighbor.close)
        docker = start_private(directory / "docker")
        undo.callback(docker.close)
        undo.callback(shutil.rmtree, LEASES, ignore_errors=True)
        extra = (
            f'client {{\n  network_interface = "outside"\n  bridge_network_name = "{BRIDGE}"\n}}\n'
        )
        # A busy machine must not look like a lost node.
        grace_config = 'server {\n  heartbeat_grace = "120s"\n}\n'
        options = {
            "servers": 1,
            "clients": 1,
            "client_extra": extra + lifted("artifacts.deny", "network.confine"),
            "server_extra": grace_config,
        }
        cluster = RealCluster(directory / "cluster", docker, **options)
        undo.callback(cluster.remove)
        cluster.prepare()
        if disk_mb:
            disk = cluster.clients[0].folder / "data"
            disk.mkdir()
            command = ["mount", "-t", "tmpfs", "-o", f"size={disk_mb}m", "tmpfs", str(disk)]
            subprocess.run(command, check=True)
        cluster.start()
        cluster.wait_leader(seconds=60)
        cluster.wait_nodes(1, seconds=60)
        yield SurvivalSite(docker, cluster)


class Census(msgspec.Struct, frozen=True, kw_only=True):
    """The resources on the host. leases: the bridge addresses in use."""

    containers: list[str] = []
    processes: list[str] = []
    directories: list[str] = []
    leases: list[str] = []
    services: list[str] = []
    objects: HostObjects = HostObjects()


EMPTY = Census()


def census(host: SurvivalSite) -> Census:
    """Count every resource that tasks create."""
    agent = host.cluster.clients[0]
    names = [
        service["ServiceName"]
        for row in host.cluster.any_api.get("/v1/services")
        for service in row["Services"]
    ]
    return Census(
        containers=host.containers(),
        processes=[
            f"{p}: {_command(p)}" for p in processes_of(agent.folder) if _is_task(p, agent.pid)
        ],
        directories=sorted(allocations_below(agent.folder)),
        leases=sorted(p.name for p in LEASES.glob("[0-9]*")),
        services=sorted(names),
        objects=objects_of(host.seen, [agent.folder / "data"], [agent.pid]),
    )


class Survival:
    """Adds, updates and removes jobs of every driver while killing the agent."""

    def __init__(self, host: SurvivalSite, seed: int, artifact: str) -> None:
        """artifact: the source of the tasks' artifact."""
        self.host = host
        self._source = random.Random(seed)
        self._artifact = artifact
        self._jobs: dict[str, tuple[int, int]] = {}
        self.pids: Pids = {}
        """Each task's main PID when the host last converged."""

    def start(self) -> None:
        """Start one job and wait for it."""
        self.add()
        self.check("the first start")

    def crash_and_verify(self) -> str:
        """Make a change, kill and restart the agent, and check everything. Return a description."""
        description = self._change()
        wait_s = self._source.choice((0.0, 0.3, 1.0, 2.0, 4.0)) * self._source.random()
        time.sleep(wait_s)
        agent = self.host.cluster.clients[0]
        agent.kill()
        time.sleep(self._source.random() * 0.5)
        agent.start()
        description = f"{description}, killed after {wait_s:.2f} s"
        self.check(description)
        return description

    def check(self, description: str) -> None:
        """Wait for the desired tasks to run. Existing tasks must keep their PIDs."""
        now = self._settled(description)
        restarted = {
            key: (pid, now[key]) for key, pid in self.pids.items() if now.get(key, pid) != pid
        }
        assert not restarted, (
            f"{description}: tasks that should have survived were restarted: {restarted}"
        )
        self.pids = now

    def expect_new_processes(self, *tasks: str) -> None:
        """Allow new PIDs for these tasks, which were killed along with part of the host."""
        self.pids = {key: pid for key, pid in self.pids.items() if key[1] not in tasks}

    def end(self) -> None:
        """Stop and collect everything."""
        for name in list(self._jobs):
            self._stop(name)
        self.check("the end")
        collect(self.host)

    # -- changes ----------------------------------------------------------------------------------

    def _change(self) -> str:
        names = sorted(self._jobs)
        kind = "start"
        if len(names) > 1:
            kind = self._source.choice(("start", "in-place", "destructive", "stop", "nothing"))
        if kind == "start" and len(names) == MAX_JOBS:
            kind = "destructive"
        if kind == "start":
            return f"start of {self.add()}"
        name = self._source.choice(names)
        tag, env = self._jobs[name]
        if kind == "stop":
            self._stop(name)
        elif kind != "nothing":
            self._jobs[name] = (tag + 1, env) if kind == "in-place" else (tag, env + 1)
            self._register(name)
        return f"{kind} of {name}"

    def add(self) -> str:
        """Register one more job; returns its name."""
        name = f"{PREFIX}{next(NUMBERS)}"
        self._jobs[name] = (0, 0)
        self._register(name)
        return name

    def _register(self, name: str) -> None:
        tag, env = self._jobs[name]
        job_spec = everything(name, self.host.image, self._artifact, tag=tag, env=env)
        self.host.cluster.any_api.put("/v1/jobs", {"Job": job_spec})

    def _stop(self, name: str) -> None:
        del self._jobs[name]
        self.host.cluster.any_api.delete(f"/v1/job/{name}")

    # -- invariants --------------------------------------------------------------------------------

    def _settled(self, description: str) -> Pids:
        """Wait until exactly the desired tasks run, and return their main PIDs."""
        seen = ""

        def poll() -> list[Pids]:
            nonlocal seen
            rows = self.host.cluster.any_api.get("/v1/allocations")
            self.host.seen.update(row["ID"] for row in rows)
            rows = [r for r in rows if r["DesiredStatus"] == "run" or r["ClientStatus"] in ALIVE]
            live = live_tasks(PREFIX)
            pids = {(alloc.alloc, alloc.task): alloc.identity for alloc in live}
            seen = "\n".join(
                [
                    f"wanted: {self._jobs}",
                    *(
                        f"{r['ID']} {r['JobID']} {r['DesiredStatus']}/{r['ClientStatus']}"
                        for r in rows
                    ),
                    *(f"{alloc.alloc} {alloc.task} runs as {alloc.pid}" for alloc in live),
                ]
            )
            running = {r["JobID"]: r["JobVersion"] for r in rows if r["ClientStatus"] == "running"}
            expected = {name: sum(changes) for name, changes in self._jobs.items()}
            tasks = {(r["ID"], task) for r in rows for task in TASKS}
            converged = running == expected and len(rows) == len(running)
            return [pids] if converged and set(pids) == tasks and len(live) == len(pids) else []

        try:
            return dict(until(poll, seconds=SETTLED_S, what="every wanted task once")[0])
        except TimeoutError as error:
            explained = [self.host.cluster.explain(name) for name in self._jobs]
            raise AssertionError(
                "\n".join([f"{description}: {error}", seen, *explained])
            ) from error


def running() -> Pids:
    """Return the main PID of every task on this machine."""
    return {(task.alloc, task.task): task.identity for task in live_tasks(PREFIX)}


def everything(name: str, image: str, artifact: str, *, tag: int = 0, env: int = 0) -> Json:
    """A job with a task of each driver in one network, with a service, a check and an artifact.

    tag: changes it in place. env: replaces its allocation.
    """
    tasks = (
        contained(image, f"cd /local; httpd -p 80; {WAITS}", name="boxed"),
        isolated(WAITS, name="apart", Env={"CHANGE": str(env)}),
        shell(WAITS, name="plain"),
    )
    for task in tasks:
        task["Artifacts"] = [{"GetterSource": artifact}]
    check = {"Type": "tcp", "Interval": SECOND, "Timeout": SECOND}
    service = {"Name": name, "PortLabel": "http", "Tags": [f"v{tag}"], "Checks": [check]}
    network = {"Mode": "bridge", "DynamicPorts": [{"Label": "http", "To": 80}]}
    fields = {"Networks": [network], "Services": [service], "RestartPolicy": RESTARTS}
    return job(name, group(*tasks, **fields))


def collect(host: SurvivalSite) -> None:
    """Run garbage collection on the servers and the agent, and wait until the agent is empty."""
    api = host.cluster.any_api

    def poll() -> bool:
        api.put("/v1/system/gc", {})
        return not allocations_below(host.cluster.clients[0].folder)

    # The agent scans for orphaned directories once a minute.
    until(poll, seconds=100, what="the agent to remove all allocations", every_s=0.5)


def quiet(host: SurvivalSite) -> Census:
    """Return the census of an idle host. Supervisors exit a few seconds after their last task."""

    def poll() -> Census | None:
        current = census(host)
        return None if current.processes else current

    result: Census = until(poll, seconds=40, what="supervisors to leave", every_s=0.5)
    return result


def assert_back_to(before: Census, host: SurvivalSite, *, seconds: float = 60) -> None:
    """Wait until the host matches `before`. The service proxy exits 30 seconds after the last service."""
    after = before

    def poll() -> bool:
        nonlocal after
        after = census(host)
        return after == before

    with contextlib.suppress(TimeoutError):
        until(poll, seconds=seconds, what="the host to be as before", every_s=0.5)
    assert after == before, f"left on the host: {differences(before, after)}"


def differences(before: Census, after: Census) -> list[str]:
    """Return the added and missing resources, by kind."""
    lines = []
    old, new = (_flat(msgspec.to_builtins(snapshot)) for snapshot in (before, after))
    for kind, items in new.items():
        lines += [f"{kind}: +{item}" for item in items if item not in old[kind]]
        lines += [f"{kind}: -{item}" for item in old[kind] if item not in items]
    return lines


def _flat(fields: Json) -> Json:
    return {**fields, **fields.pop("objects")}


def _is_task(pid: int, agent: int) -> bool:
    """Whether a process belongs to a task or its supervisor, rather than the agent or its fork server."""
    try:
        return pid != agent and (
            "/alloc/" in str(Path(f"/proc/{pid}/cwd").readlink())
            or "fork_server.py" not in _command(pid)
        )
    except OSError:
        return False


def _command(pid: int) -> str:
    with contextlib.suppress(OSError):
        return Path(f"/proc/{pid}/cmdline").read_bytes().replace(b"\0", b" ").decode()[:200]
    return "ended"
