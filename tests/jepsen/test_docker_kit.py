"""The kit's private Docker daemon: kills, pauses, removed containers and cleanup."""

import os
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from jepsen_style.fixtures.docker import PrivateDaemon
from jepsen_style.undo import UndoList

from nomadpy.demo.client import until
from nomadpy.demo.leftovers import is_alive

pytestmark = [
    pytest.mark.real_time,
    pytest.mark.slow,
    pytest.mark.failif(PrivateDaemon.missing() != "", reason=PrivateDaemon.missing()),
]


@pytest.fixture
def daemon() -> Iterator[PrivateDaemon]:
    # Unix socket paths must be short, and pytest's are long.
    directory = Path(tempfile.mkdtemp(prefix="kit-"))
    bridge = Path("/sys/class/net/docker0")
    existed = bridge.exists()
    notes = UndoList(directory / "notes")
    # As in a run, mounts under the directory are removed with it.
    notes.note("folder", str(directory / "docker"))
    private_daemon = PrivateDaemon(directory / "docker", notes)
    try:
        private_daemon.begin()
        yield private_daemon
    finally:
        private_daemon.down()
        notes.undo_all()
    leftovers = [p for p in Path("/run").iterdir() if p.name == f"nomadpy-jepsen-{os.getpid()}"]
    leftovers += Path("/sys/fs/cgroup").glob(f"**/nomadpy-jepsen-docker-{os.getpid()}")
    assert leftovers == []
    mounts = Path("/proc/self/mounts").read_text(encoding="utf-8")
    assert str(directory) not in mounts
    # The default bridge belongs to the machine's own Docker daemon.
    assert bridge.exists() == existed
    shutil.rmtree(directory)


def start(daemon: PrivateDaemon) -> tuple[str, int]:
    """Start a long-running container and return its ID and PID."""
    with daemon.client() as client:
        container = client.containers.run(
            daemon.image, ["/bin/sleep", "1000"], detach=True, network_mode="none"
        )
        return container.id, int(client.api.inspect_container(container.id)["State"]["Pid"])


def test_containers_survive_a_daemon_kill_and_are_reattached(daemon: PrivateDaemon) -> None:
    container, pid = start(daemon)
    daemon.kill_daemon()
    assert not daemon.answers()
    assert is_alive(pid)
    daemon.start_daemon()
    assert daemon.containers() == [container]
    daemon.pause_daemon()
    daemon.heal()
    assert daemon.answers()
    assert is_alive(pid)


def test_containers_and_the_image_can_be_removed_externally(daemon: PrivateDaemon) -> None:
    killed, removed = start(daemon)[0], start(daemon)[0]
    kept, pid = start(daemon)
    daemon.kill_container(killed)
    daemon.remove_container(removed)
    until(lambda: daemon.containers() == [kept], seconds=30, what="one container")
    daemon.kill_container(killed)
    daemon.remove_container(removed)
    daemon.remove_image()
    with daemon.client() as client:
        assert not client.images.list(daemon.image)
    assert is_alive(pid)
    daemon.remove_image()
    daemon.restore_image()
    assert len(daemon.containers()) == 1
    start(daemon)
