"""Tasks of all drivers survive what happens to their host, and nothing is left of them at the end."""

import contextlib
import os
import shutil
import signal
import sqlite3
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from docker.errors import DockerException

from nomadpy.agent.network.settings import NetworkSettings
from nomadpy.demo.client import until
from nomadpy.demo.dockerd import Docker
from nomadpy.demo.leftovers import end_processes_of
from tests.support.survival import (
    BRIDGE,
    EMPTY,
    TASKS,
    Survival,
    SurvivalSite,
    assert_back_to,
    host,
    quiet,
    running,
)
from tests.support.web_files import WebFiles, serving

pytestmark = [pytest.mark.real_time, pytest.mark.slow]


@pytest.fixture(scope="module")
def local_host() -> Iterator[SurvivalSite]:
    """A host whose agent has a small disk of its own."""
    with host(disk_mb=64) as machine:
        yield machine


@pytest.fixture(scope="module")
def web(local_host: SurvivalSite) -> Iterator[WebFiles]:
    """A web server in the network of `here`."""
    with serving() as server:
        server.files["/file"] = b"of the web\n"
        yield server


def prepared(host: SurvivalSite, web: WebFiles, seed: int = 1) -> Survival:
    """Start a job that uses every driver."""
    survival = Survival(host, seed, f"{web.base}/file")
    survival.start()
    return survival


@pytest.mark.parametrize(
    ("seed", "moments"), [(1, 3), pytest.param(2, 200, marks=pytest.mark.long)]
)
def test_killing_the_agent_at_any_point_loses_duplicates_and_leaks_nothing(
    local_host: SurvivalSite, web: WebFiles, seed: int, moments: int
) -> None:
    # The first allocation creates the shared bridge and firewall chains.
    prepared(local_host, web).end()
    before = quiet(local_host)
    survival = Survival(local_host, seed, f"{web.base}/file")
    for number in range(moments):
        print(f"{number}: {survival.crash_and_verify()}")
    survival.end()
    assert_back_to(before, local_host)


@pytest.mark.long
def test_a_docker_crash_restarts_only_docker_tasks(local_host: SurvivalSite, web: WebFiles) -> None:
    survival = prepared(local_host, web)
    before = survival.pids
    kill_and_restart(local_host.docker)
    survival.expect_new_processes("boxed")
    survival.check("the death of Docker")
    assert {key[0] for key in survival.pids} == {key[0] for key in before}
    survival.end()
    assert_back_to(EMPTY, local_host)


@pytest.mark.long
def test_every_task_runs_once_after_a_reboot(local_host: SurvivalSite, web: WebFiles) -> None:
    survival = prepared(local_host, web)
    agent = local_host.cluster.clients[0]
    agent.kill()
    with contextlib.closing(local_host.docker.client()) as client:
        for container in client.containers.list():
            container.kill()
    end_processes_of(agent.folder)
    networks = Path(NetworkSettings().run_dir)
    for alloc_id in {key[0] for key in survival.pids}:
        subprocess.run(["umount", str(networks / alloc_id / "netns")], check=True)
        shutil.rmtree(networks / alloc_id)
    subprocess.run(["ip", "link", "delete", BRIDGE], check=True)
    for table in ("filter", "nat"):
        subprocess.run(["iptables", "-t", table, "-F"], check=True)
    survival.expect_new_processes(*TASKS)
    agent.start()
    survival.check("a restart of the host")
    survival.end()
    assert_back_to(EMPTY, local_host)


@pytest.mark.long
def test_a_full_agent_disk_neither_stops_nor_permanently_blocks_tasks(
    local_host: SurvivalSite, web: WebFiles
) -> None:
    survival = prepared(local_host, web)
    before = survival.pids
    agent = local_host.cluster.clients[0]
    filler = agent.folder / "data/filler"
    fill(filler)
    survival.add()
    agent.kill()
    agent.start()
    # The agent may fail to start while the disk is full, but tasks keep running.
    with contextlib.suppress(TimeoutError):
        until(
            lambda: agent.process and agent.process.poll() is not None, seconds=10, what="its end"
        )
    assert before.items() <= running().items()
    filler.unlink()
    agent.kill()
    agent.start()
    survival.check("a full disk")
    survival.end()
    assert_back_to(EMPTY, local_host)


@pytest.mark.long
def test_a_truncated_state_file_creates_a_new_node_and_every_task_runs_once(
    local_host: SurvivalSite, web: WebFiles
) -> None:
    survival = prepared(local_host, web)
    agent, api = local_host.cluster.clients[0], local_host.cluster.any_api
    (old,) = [node["ID"] for node in api.get("/v1/nodes") if node["Status"] == "ready"]
    agent.kill()
    (file,) = agent.folder.glob("data/**/client.db")
    # Checkpoint the journal first, or it could repair the file.
    with contextlib.closing(sqlite3.connect(file)) as database:
        database.execute("PRAGMA wal_checkpoint(TRUNCATE)")
    with file.open("r+b") as opened:
        opened.truncate(file.stat().st_size // 2 + 100)
    agent.start()

    def joined() -> bool:
        return any(node["ID"] != old and node["Status"] == "ready" for node in api.get("/v1/nodes"))

    until(joined, seconds=60, what="a new node")
    # The servers would eventually detect this from missed heartbeats.
    api.put(f"/v1/node/{old}/purge", {})
    survival.check("a damaged state")
    survival.end()
    assert_back_to(EMPTY, local_host)


def kill_and_restart(docker: Docker) -> None:
    """Kill the daemon and restart it until it stays up, as systemd does."""
    daemon = docker._process
    assert daemon is not None
    directory = next(str(arg) for arg in daemon.args if "--exec-root" in str(arg)).partition("=")[2]
    containerd = int(Path(directory, "containerd/containerd.pid").read_text())
    daemon.kill()
    daemon.wait()
    with contextlib.suppress(ProcessLookupError):
        os.kill(containerd, signal.SIGKILL)

    def responds() -> bool:
        if docker._process is None or docker._process.poll() is not None:
            docker._process = subprocess.Popen(
                daemon.args,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                start_new_session=True,
            )
        with contextlib.suppress(DockerException), contextlib.closing(docker.client()):
            return True
        return False

    until(responds, seconds=120, what="Docker to answer", every_s=0.5)


def fill(file: Path) -> None:
    """Write until the disk is full."""
    with file.open("wb", buffering=0) as opened, pytest.raises(OSError, match="No space left"):
        while True:
            opened.write(bytes(4096))
