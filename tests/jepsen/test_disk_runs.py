"""Real servers on full and failing disks, and complete runs with known verdicts."""

import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from jepsen_style.cluster import OwnCluster
from jepsen_style.fixtures.faulty_disks import Disks, Mount
from jepsen_style.nemesis.corrupt import CorruptServer
from jepsen_style.nemesis.power import cut_power
from jepsen_style.nemesis.voters import Voters, raft_folder
from jepsen_style.undo import UndoList

from nomadpy.demo.client import until
from nomadpy.raft.main_loop import EXIT_CODE
from nomadpy.runtime.entropy import SeededEntropy

MISSING = Disks.missing()
pytestmark = [
    pytest.mark.real_time,
    pytest.mark.slow,
    pytest.mark.failif(bool(MISSING), reason=MISSING),
]
LIMIT_S = 60.0


@pytest.fixture
def directory() -> Iterator[Path]:
    path = Path(tempfile.mkdtemp(prefix="nomadpy-disks-"))
    notes = UndoList(path / "undo")
    try:
        yield path
    finally:
        notes.undo_all()
        shutil.rmtree(path)


def started(directory: Path, servers: int) -> OwnCluster:
    notes = UndoList(directory / "undo")
    cluster = OwnCluster(directory / "nodes", servers, fixtures=[Disks(directory / "disk", notes)])
    cluster.equip()
    cluster.prepare()
    cluster.start()
    cluster.await_leader(seconds=LIMIT_S)
    return cluster


def try_write(cluster: OwnCluster, name: str, value: str) -> bool:
    return bool(Voters(cluster).ask("PUT", f"/v1/var/{name}", {"Items": {"value": value}}))


def value_of(cluster: OwnCluster, name: str) -> str | None:
    response = Voters(cluster).ask("GET", f"/v1/var/{name}")
    return None if response is None else str(response["Items"]["value"])


def mount_of(cluster: OwnCluster, name: str) -> Mount:
    disks = cluster.fixtures["disk"]
    assert isinstance(disks, Disks)
    return disks.mounts[name]


@pytest.mark.parametrize(
    ("fault", "advice"),
    [
        ({"do": "space", "free": 0}, "free up disk space and restart it"),
        ({"do": "fault", "operations": ["write"], "error": "EIO"}, "check the disk"),
        ({"do": "fault", "operations": ["fsync"], "error": "EIO"}, "check the disk"),
    ],
)
def test_disk_failure_stops_the_server_without_losing_acknowledged_writes(
    directory: Path, fault: dict[str, object], advice: str
) -> None:
    with started(directory, 1) as cluster:
        (name,) = cluster.names
        host = cluster.hosts[name]
        until(lambda: try_write(cluster, "kept", "yes"), seconds=LIMIT_S, what="a first write")
        arguments = {k: v for k, v in fault.items() if k != "do"}
        mount_of(cluster, name).ask(str(fault["do"]), **arguments)
        assert not try_write(cluster, "refused", "no")
        until(lambda: not host.alive, seconds=LIMIT_S, what="the server to stop")
        assert host.process is not None
        assert host.process.returncode == EXIT_CODE
        text = host.log_text()
        assert "the disk failed, this server stops" in text
        assert advice in text
        assert "Traceback" not in text

        # While the disk fails, the server does not start and logs why.
        cluster.start_node(name)
        until(lambda: not host.alive, seconds=LIMIT_S, what="the server to refuse")
        assert host.process.returncode not in (0, None)
        output = host.log_text()[len(text) :]
        assert "cannot access a file or directory that the agent needs" in output
        assert "Traceback" not in output
        assert "Internal error" not in output

        mount_of(cluster, name).ask("clear")
        cluster.start_node(name)
        cluster.await_leader(seconds=LIMIT_S)
        until(lambda: value_of(cluster, "kept") == "yes", seconds=LIMIT_S, what="what was kept")
        assert value_of(cluster, "refused") in (None, "no")


def test_a_power_cut_of_a_new_cluster_leaves_its_identity_and_its_writes(directory: Path) -> None:
    with started(directory, 1) as cluster:
        (name,) = cluster.names
        until(lambda: try_write(cluster, "kept", "yes"), seconds=LIMIT_S, what="a first write")
        identity = (raft_folder(cluster, name) / "server-id").read_text(encoding="ascii")
        for torn in (0.0, 0.5):
            cut_power(cluster, [name], torn)
            cluster.start_node(name)
            cluster.await_leader(seconds=LIMIT_S)
            until(lambda: value_of(cluster, "kept") == "yes", seconds=LIMIT_S, what="the write")
            again = (raft_folder(cluster, name) / "server-id").read_text(encoding="ascii")
            assert again == identity


def test_server_with_a_truncated_log_fails_to_start_and_rejoins_as_new(directory: Path) -> None:
    notes: list[tuple[str, str]] = []
    with started(directory, 3) as cluster:
        until(lambda: try_write(cluster, "kept", "yes"), seconds=LIMIT_S, what="a first write")
        nemesis = CorruptServer(
            cluster,
            lambda what, node: notes.append((what, node)),
            "log/segment-*.log",
            ("truncate",),
            "one",
        )
        before = {p["ID"] for p in Voters(cluster).peers().values()}
        nemesis.begin(SeededEntropy(3))
        nemesis.end()
        assert "wiped as instructed" in [message for message, _ in notes]
        after = {p["ID"] for p in Voters(cluster).peers().values()}
        assert len(before & after) == 2
        assert len(after) == 3
        assert value_of(cluster, "kept") == "yes"
