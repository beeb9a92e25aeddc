"""The procedures in docs/how-to/repair.md, on real servers over mutual TLS.

Three servers grow to five, two die and are replaced, a snapshot is restored into another cluster, and the survivors of
a permanent quorum loss recover with peers.json. Three older servers are upgraded one by one, and a downgrade is
rejected. Writers run throughout, and no acknowledged write may be lost.
"""

import json
import shutil
import tempfile
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import nomadpy
from nomadpy.demo.client import ApiError, until
from nomadpy.demo.cluster import Daemon
from nomadpy.fsm.formats import HIGHEST
from tests.support.real_cluster import Json, RealCluster, group, job, shell

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

FIRST = 3


class ExpandableCluster(RealCluster):
    """A cluster that bootstraps from its first three servers. The others are configured but not started."""

    def configuration(self, daemon: Daemon) -> str:
        text = super().configuration(daemon)
        return text.replace(
            f"bootstrap_expect = {len(self.servers)}",
            f"bootstrap_expect = {min(FIRST, len(self.servers))}",
        )

    def peers(self) -> list[Json]:
        """The raft servers as some running server lists them."""
        servers: list[Json] = self.any_api.get("/v1/operator/raft/configuration")["Servers"]
        return servers

    def wait_voters(self, count: int) -> list[Json]:
        """Wait until all `count` servers are voters with the same log, and return them."""

        def poll() -> list[Json] | None:
            peers = self.peers()
            ready = len(peers) == count and all(p["Voter"] for p in peers)
            return peers if ready else None

        voters: list[Json] = until(poll, seconds=60, what=f"{count} voters")
        return voters


class Writers:
    """Threads that register empty jobs through any server, and remember what was acknowledged."""

    def __init__(self, cluster: ExpandableCluster, count: int = 4) -> None:
        self._cluster = cluster
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=self._write, args=(n,)) for n in range(count)]
        self.acknowledged: list[str] = []

    def __enter__(self) -> Writers:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def _write(self, writer: int) -> None:
        number = 0
        while not self._stop.wait(0.05):
            number += 1
            name = f"write-{id(self)}-{writer}-{number}"
            servers = [d for d in self._cluster.running() if d.role == "server"]
            if not servers:
                continue
            job_spec = job(name, group(shell("true"), count=0))
            try:
                self._cluster.api(servers[number % len(servers)]).put("/v1/jobs", {"Job": job_spec})
            except ApiError:
                continue
            self.acknowledged.append(name)


def jobs_of(cluster: ExpandableCluster, daemon: Daemon) -> set[str]:
    return {j["ID"] for j in cluster.api(daemon).get("/v1/jobs")}


@pytest.fixture
def cluster() -> Iterator[ExpandableCluster]:
    """Seven servers prepared, three started."""
    running = ExpandableCluster(
        Path(tempfile.mkdtemp(prefix="nomadpy-drill-")), None, servers=7, clients=0
    )
    try:
        running.prepare()
        for server in running.servers[:FIRST]:
            server.start()
        running.wait_leader()
        yield running
    finally:
        running.remove()


@pytest.mark.long
def test_a_quorum_is_expanded_repaired_saved_lost_and_recovered(
    cluster: ExpandableCluster, tmp_path: Path
) -> None:
    servers = cluster.servers
    with Writers(cluster) as writers:
        cluster.command(
            servers[0], "operator", "autopilot", "set-config", "-server-stabilization-time=2s"
        )
        # Grow to five.
        for server in servers[3:5]:
            server.start()
        peers = cluster.wait_voters(5)
        assert {p["Node"] for p in peers} == {f"{s.name}.global" for s in servers[:5]}

        # Kill two servers, possibly including the leader, then remove and replace them.
        for dead in (servers[0], servers[3]):
            dead.kill()
        cluster.wait_leader()
        until(
            lambda: (
                not any(
                    p["Leader"]
                    and p["Address"].endswith(
                        (f":{servers[0].rpc_port}", f":{servers[3].rpc_port}")
                    )
                    for p in cluster.peers()
                )
            ),
            seconds=20,
            what="another leader",
        )
        peers_by_name = {p["Node"]: p for p in peers}
        cluster.command(
            servers[1], "operator", "raft", "remove-peer",
            f"-peer-id={peers_by_name[f'{servers[0].name}.global']['ID']}",
        )  # fmt: skip
        cluster.command(
            servers[1], "operator", "raft", "remove-peer",
            f"-peer-address={peers_by_name[f'{servers[3].name}.global']['Address']}",
        )  # fmt: skip
        assert len(cluster.peers()) == 3
        for server in servers[5:7]:
            server.start()
        peers = cluster.wait_voters(5)
        listing = cluster.command(servers[1], "operator", "raft", "list-peers")
        assert listing.count("true") == 5

        # Transfer leadership.
        to = next(p for p in peers if not p["Leader"])
        cluster.command(
            servers[1], "operator", "raft", "transfer-leadership", f"-peer-id={to['ID']}"
        )
        until(
            lambda: any(p["Leader"] and p["ID"] == to["ID"] for p in cluster.peers()),
            seconds=20,
            what="the new leader",
        )

        # Save a snapshot.
        saved = tmp_path / "cluster.snap"
        acknowledged_before = list(writers.acknowledged)
        cluster.command(servers[1], "operator", "snapshot", "save", str(saved))
        inspected = json.loads(
            cluster.command(servers[1], "operator", "snapshot", "inspect", "-json", str(saved))
        )
        assert inspected["Tables"]["jobs"] >= len(acknowledged_before)

    acknowledged = set(writers.acknowledged)
    assert len(acknowledged) > 20
    assert acknowledged <= jobs_of(cluster, servers[1])
    _restored_elsewhere(saved, acknowledged_before)

    # Once all are in sync, lose three of five permanently and recover the other two.
    _wait_equal(cluster)
    alive, lost = [servers[1], servers[2]], [servers[4], servers[5], servers[6]]
    for server in (*lost, *alive):
        server.kill()
    names = {p["Node"]: p for p in peers}
    listed = [
        {"id": names[f"{s.name}.global"]["ID"], "address": names[f"{s.name}.global"]["Address"], "non_voter": False}
        for s in alive
    ]  # fmt: skip
    for server in alive:
        raft = server.folder / "data" / "server" / "raft"
        (raft / "peers.json").write_text(json.dumps(listed), encoding="utf-8")
        server.start()
    cluster.wait_leader(seconds=40)
    assert not (alive[0].folder / "data" / "server" / "raft" / "peers.json").exists()
    assert {p["ID"] for p in cluster.wait_voters(2)} == {entry["id"] for entry in listed}
    with Writers(cluster) as writers:
        until(lambda: len(writers.acknowledged) > 10, seconds=30, what="writes")
        # Grow again: a lost host returns with an empty disk, as a new server.
        returning = lost[0]
        _empty(returning.folder / "data" / "server" / "raft")
        returning.start()
        cluster.wait_voters(3)
    acknowledged |= set(writers.acknowledged)
    for server in (*alive, returning):
        assert acknowledged <= jobs_of(cluster, server), server.name


def _wait_equal(cluster: ExpandableCluster) -> None:
    def poll() -> bool:
        health: Any = cluster.any_api.get("/v1/operator/autopilot/health")
        return len({s["LastIndex"] for s in health["Servers"]}) == 1

    until(poll, seconds=30, what="equal logs")


def _empty(directory: Path) -> None:
    for path in sorted(directory.rglob("*"), reverse=True):
        path.rmdir() if path.is_dir() else path.unlink()


def _restored_elsewhere(saved: Path, expected: list[str]) -> None:
    other = ExpandableCluster(
        Path(tempfile.mkdtemp(prefix="nomadpy-drill-")), None, servers=1, clients=0
    )
    try:
        other.prepare()
        other.start()
        other.wait_leader()
        other.command(other.servers[0], "operator", "snapshot", "restore", str(saved))
        assert set(expected) <= jobs_of(other, other.servers[0])
        response = other.any_api.send("GET", "/v1/jobs")
        other.api(other.servers[0]).put(
            "/v1/jobs", {"Job": job("after", group(shell("true"), count=0))}
        )
        assert other.any_api.send("GET", "/v1/jobs").index > response.index
    finally:
        other.remove()


def test_an_allocation_that_finished_since_the_snapshot_is_complete_after_a_restore(
    tmp_path: Path,
) -> None:
    cluster = ExpandableCluster(
        Path(tempfile.mkdtemp(prefix="nomadpy-drill-")), None, servers=3, clients=1
    )
    gate = tmp_path / "gate"
    try:
        cluster.prepare()
        cluster.start()
        cluster.wait_leader()
        cluster.wait_nodes(1)
        script = f"while ! [ -e {gate} ]; do sleep 0.1; done"
        cluster.run(job("short", group(shell(script)), kind="batch"))
        saved = tmp_path / "cluster.snap"
        cluster.command(cluster.servers[0], "operator", "snapshot", "save", str(saved))
        gate.touch()
        (finished,) = cluster.wait_allocs("short", "complete", 1)
        cluster.command(cluster.servers[0], "operator", "snapshot", "restore", str(saved))
        (completed,) = cluster.wait_allocs("short", "complete", 1, seconds=30)
        assert completed["ID"] == finished["ID"]
        assert completed["ModifyIndex"] > finished["ModifyIndex"]
    finally:
        cluster.remove()


# -- two versions -----------------------------------------------------------------------------------------------

OLD_VERSION = "0.0.9"


def older_version(directory: Path) -> dict[str, str]:
    """Create a fake earlier release that reads only the first log format and stops at newer ones. Return its environment."""
    source = Path(nomadpy.__file__).parents[1]
    ignored = shutil.ignore_patterns("__pycache__")
    shutil.copytree(source / "nomadpy", directory / "nomadpy", ignore=ignored)
    for file, original, replacement in (
        ("nomadpy/__init__.py", "running_version())", f'"{OLD_VERSION}")'),
        ("nomadpy/fsm/formats.py", f"HIGHEST = {HIGHEST}", "HIGHEST = 1"),
    ):
        text = (directory / file).read_text(encoding="utf-8")
        assert original in text
        (directory / file).write_text(text.replace(original, replacement), encoding="utf-8")
    return {"PYTHONPATH": str(directory)}


def versions(cluster: ExpandableCluster) -> dict[str, tuple[str, str]]:
    """Return each server's version and log format, once all of them respond."""

    def poll() -> dict[str, tuple[str, str]] | None:
        by_server = {}
        try:
            for daemon in cluster.servers:
                agent_self = cluster.api(daemon).get("/v1/agent/self")
                version = agent_self["config"]["Version"]["VersionMetadata"].removeprefix(
                    "nomadpy-"
                )
                by_server[daemon.name] = (version, agent_self["stats"]["nomad"]["log_format"])
        except ApiError:
            return None
        return by_server

    responses: dict[str, tuple[str, str]] = until(poll, seconds=40, what="all servers' answers")
    return responses


def wait_caught_up(cluster: ExpandableCluster, daemon: Daemon) -> None:
    """Wait until the server has everything that the others had committed when this was called."""

    def raft(member: Daemon) -> dict[str, str]:
        try:
            stats: dict[str, str] = cluster.api(member).get("/v1/agent/self")["stats"]["raft"]
        except ApiError:
            return {}
        return stats

    others = [server for server in cluster.running() if server is not daemon]
    index = max(int(raft(server).get("commit_index", "0")) for server in others)
    until(
        lambda: int(raft(daemon).get("applied_index", "-1")) >= index,
        seconds=60,
        what=f"{daemon.name} to hold entry {index}",
    )


@pytest.mark.long
def test_servers_upgrade_one_by_one_and_cannot_downgrade(tmp_path: Path) -> None:
    old = older_version(tmp_path / "older")
    cluster = ExpandableCluster(
        Path(tempfile.mkdtemp(prefix="nomadpy-drill-")), None, servers=3, clients=0
    )
    try:
        cluster.prepare()
        for server in cluster.servers:
            server.start(env=old)
        cluster.wait_leader(seconds=40)
        with Writers(cluster) as writers:
            until(lambda: len(writers.acknowledged) > 10, seconds=60, what="writes")
            for upgraded, server in enumerate(cluster.servers):
                reported = versions(cluster)
                assert [version for version, _ in reported.values()].count(
                    OLD_VERSION
                ) == 3 - upgraded
                # The newest format is not used until the last server is upgraded.
                assert {log_format for _, log_format in reported.values()} == {"1"}
                before = len(writers.acknowledged)
                assert server.stop() == 0
                server.start()
                wait_caught_up(cluster, server)
                until(
                    lambda n=before: len(writers.acknowledged) > n + 10, seconds=60, what="writes"
                )  # type: ignore[misc]
            cluster.command(cluster.servers[0], "cluster", "finalize")
            now = (nomadpy.__version__.replace("+", "."), str(HIGHEST))
            until(lambda: set(versions(cluster).values()) == {now}, seconds=60, what="the format")
            output = cluster.command(cluster.servers[0], "agent-info")
            assert f"log_format = {HIGHEST}" in " ".join(output.split())

            # Downgrade one server. It explains what to do, and the others keep running.
            downgraded = cluster.servers[2]
            downgraded.stop()
            downgraded.start(env=old)
            until(
                lambda: "this server is not participating in the cluster" in downgraded.log_text(),
                seconds=60,
                what="the refusal",
            )
            assert (
                f"version {OLD_VERSION} on {downgraded.name} supports formats 1 to 1"
                in downgraded.log_text()
            )
            before = len(writers.acknowledged)
            until(lambda: len(writers.acknowledged) > before + 10, seconds=60, what="writes")
            downgraded.stop()

            # It cannot read the newer version's snapshot either, so it fails to start.
            text = downgraded.config_file.read_text(encoding="utf-8")
            downgraded.config_file.write_text(
                text.replace("server {\n", "server {\n  raft_snapshot_threshold = 5\n", 1),
                encoding="utf-8",
            )
            downgraded.start()
            wait_caught_up(cluster, downgraded)
            snapshots = downgraded.folder / "data" / "server" / "raft" / "snapshots"
            until(lambda: any(snapshots.glob("*.snap")), seconds=60, what="a raft snapshot")
            downgraded.stop()
            downgraded.start(env=old)
            assert downgraded.process is not None
            assert downgraded.process.wait(30) == 1
            expected_error = f"Error starting the agent: the raft snapshot has log format {HIGHEST}"
            assert expected_error in downgraded.log_text().replace("\n", " ")
            downgraded.start()
            wait_caught_up(cluster, downgraded)
        acknowledged = set(writers.acknowledged)
        for server in cluster.servers:
            wait_caught_up(cluster, server)
            assert acknowledged <= jobs_of(cluster, server), server.name
    finally:
        cluster.remove()
