"""Servers of two versions in one cluster: the log format rises only when the upgrade is finalized, and never falls."""

import asyncio
import json
import logging
from collections.abc import Awaitable, Callable

import pytest

from nomadpy.fsm.commands import Checkpoint
from nomadpy.fsm.formats import HIGHEST, LOWEST, OWN, PREVIOUS, Formats
from nomadpy.models.base import ZERO_TIME
from nomadpy.models.calls import JobWrite, Read, Write
from nomadpy.models.gotime import to_ns
from nomadpy.rpc.methods import jobs, operator
from nomadpy.runtime.errors import ConflictError, LogFormatError
from nomadpy.server.cluster.peers.log_format import LogFormats
from nomadpy.simulator import loop as virtual
from nomadpy.simulator.cluster import SimCluster, SimServer
from nomadpy.simulator.faults import DOWNGRADE
from nomadpy.simulator.scenario import OLD, run_seed
from tests.support.server.server_world import job
from tests.support.simulation.waiting import until


def log_format(server: SimServer) -> int:
    return 0 if server.process is None else server.process.store.snapshot().log_format()


def established(cluster: SimCluster) -> bool:
    metadata = [s.process.store.snapshot().cluster_metadata() for s in cluster.servers if s.process]
    return len(metadata) == len(cluster.servers) and all(metadata)


def run_scenario(
    scenario: Callable[[SimCluster], Awaitable[None]], *, formats: Formats = OWN
) -> None:
    async def main() -> None:
        cluster = SimCluster(11, servers=3, clients=1, formats=formats)
        try:
            await cluster.start()
            await until(lambda: established(cluster))
            await scenario(cluster)
        finally:
            await cluster.close()

    virtual.run(main)


def matching_logs(caplog: pytest.LogCaptureFixture, text: str) -> list[str]:
    """Return the log records with `text` in their message or fields."""
    lines = [f"{r.getMessage()} {getattr(r, 'fields', {})}" for r in caplog.records]
    return [line for line in lines if text in line]


def test_a_new_cluster_has_the_newest_format_immediately() -> None:
    async def scenario(cluster: SimCluster) -> None:
        assert {log_format(s) for s in cluster.servers} == {HIGHEST}

    run_scenario(scenario)


async def install(cluster: SimCluster, formats: Formats) -> None:
    for server in cluster.servers:
        await server.upgrade(formats)
        await asyncio.sleep(5)


async def finalize(cluster: SimCluster) -> dict:
    response = await cluster.request(cluster.entropy, operator.FINALIZE, Write(), within_s=30)
    return json.loads(response.body)


async def upgrade_status(cluster: SimCluster) -> dict:
    response = await cluster.request(cluster.entropy, operator.CLUSTER_STATUS, Read(), within_s=30)
    return json.loads(response.body)["Upgrade"]


def log_formats(cluster: SimCluster) -> set[int]:
    return {log_format(server) for server in cluster.servers}


def test_the_format_is_held_for_a_downgrade_until_the_operator_finalizes() -> None:
    async def scenario(cluster: SimCluster) -> None:
        await install(cluster, OWN)
        await asyncio.sleep(20)
        assert (await upgrade_status(cluster))["State"] == "pending"
        await install(cluster, OLD)
        assert log_formats(cluster) == {PREVIOUS}
        await install(cluster, OWN)
        assert await finalize(cluster) == {"PreviousLogFormat": PREVIOUS, "LogFormat": HIGHEST}
        await until(lambda: log_formats(cluster) == {HIGHEST})
        assert await finalize(cluster) == {"PreviousLogFormat": HIGHEST, "LogFormat": HIGHEST}
        assert (await upgrade_status(cluster))["State"] == "finalized"
        assert not cluster.broken

    run_scenario(scenario, formats=OLD)


@pytest.mark.parametrize("returning", [2, 3])
def test_older_data_is_migrated_when_a_majority_starts_with_this_version(returning):
    async def scenario(cluster):
        for server in cluster.servers:
            await server.crash(power=False)
        for server in cluster.servers[:returning]:
            await server.upgrade()
        await cluster.request(cluster.entropy, jobs.REGISTER, JobWrite(job=job()), within_s=30)
        assert log_format(cluster.leader()) == PREVIOUS
        assert not cluster.broken

    run_scenario(scenario, formats=(LOWEST, 9))


def test_a_cluster_behind_the_previous_release_keeps_its_own_leader_and_format(caplog):
    async def scenario(cluster):
        upgraded = next(server for server in cluster.servers if server is not cluster.leader())
        await upgraded.upgrade()
        await asyncio.sleep(10)
        await cluster.leader().process.raft.transfer_leadership(upgraded.id)
        await asyncio.sleep(10)
        assert cluster.leader() is not upgraded
        await cluster.request(cluster.entropy, jobs.REGISTER, JobWrite(job=job()), within_s=30)
        assert log_formats(cluster) == {PREVIOUS - 1}
        await upgraded.upgrade((LOWEST, PREVIOUS - 1))
        await asyncio.sleep(10)
        assert not cluster.broken

    run_scenario(scenario, formats=(LOWEST, PREVIOUS - 1))
    assert matching_logs(caplog, "a rolling upgrade can start only from")


def test_a_command_is_not_written_to_a_log_that_lacks_its_format():
    async def scenario(cluster):
        with pytest.raises(LogFormatError, match="nomadpy cluster finalize"):
            await cluster.leader().process.server.core.propose(Checkpoint())

    run_scenario(scenario, formats=(LOWEST, 1))


def test_finalization_names_the_servers_that_are_old_or_down() -> None:
    async def scenario(cluster: SimCluster) -> None:
        for server in cluster.servers[:2]:
            await server.upgrade()
            await asyncio.sleep(5)
        assert (await upgrade_status(cluster))["WaitingFor"] == ["s2"]
        with pytest.raises(ConflictError, match=f"do not support log format {HIGHEST}: s2"):
            await finalize(cluster)
        await cluster.servers[2].upgrade()
        await asyncio.sleep(5)
        down = next(s for s in cluster.servers if s is not cluster.leader())
        await down.crash(power=False)
        with pytest.raises(ConflictError, match=f"unreachable: {down.name}"):
            await finalize(cluster)
        await down.upgrade(OLD)
        await until(lambda: log_formats(cluster) == {PREVIOUS})
        assert not cluster.broken

    run_scenario(scenario, formats=OLD)


def test_a_removed_server_does_not_block_finalization() -> None:
    async def scenario(cluster: SimCluster) -> None:
        for server in cluster.servers[:2]:
            await server.upgrade()
            await asyncio.sleep(5)
        old = cluster.servers[2]
        await old.crash(power=True)
        await asyncio.sleep(10)
        await cluster.request(cluster.entropy, operator.REMOVE_PEER, Write(id=old.id), within_s=30)
        assert (await finalize(cluster))["LogFormat"] == HIGHEST

    run_scenario(scenario, formats=OLD)


def test_the_waiting_period_survives_leader_changes_and_restarts_of_all_servers() -> None:
    async def scenario(cluster: SimCluster) -> None:
        cluster.settings["auto_finalize_after_s"] = 90.0
        await install(cluster, OWN)
        deadline = (await upgrade_status(cluster))["AutoFinalizeAt"]
        for _ in range(2):
            await cluster.leader().upgrade()
            await asyncio.sleep(8)
        for server in cluster.servers:
            await server.crash(power=False)
        for server in cluster.servers:
            await server.start()
        await asyncio.sleep(8)
        assert (await upgrade_status(cluster))["AutoFinalizeAt"] == deadline
        left_s = (to_ns(deadline) - cluster.leader().process.server.core.clock.now_ns()) / 1e9
        await asyncio.sleep(left_s - 1)
        assert log_formats(cluster) == {PREVIOUS}
        await asyncio.sleep(4)
        assert log_formats(cluster) == {HIGHEST}

    run_scenario(scenario, formats=OLD)


@pytest.mark.parametrize("downgraded", [1, 3])
def test_a_downgrade_restarts_the_waiting_period(downgraded: int) -> None:
    async def scenario(cluster: SimCluster) -> None:
        cluster.settings["auto_finalize_after_s"] = 40.0
        await install(cluster, OWN)
        servers = sorted(cluster.servers, key=lambda s: s is cluster.leader())[:downgraded]
        for formats, wait_s in ((OLD, 45), (OWN, 35)):
            for server in servers:
                await server.crash(power=False)
            for server in servers:
                await server.upgrade(formats)
            await asyncio.sleep(wait_s)
            assert log_formats(cluster) == {PREVIOUS}
        await until(lambda: log_formats(cluster) == {HIGHEST})

    run_scenario(scenario, formats=OLD)


@pytest.mark.parametrize("jump_days", [30, -30])
def test_a_clock_jump_neither_ends_the_waiting_period_nor_prolongs_it_for_days(jump_days):
    async def scenario(cluster):
        cluster.settings["auto_finalize_after_s"] = 60.0
        await install(cluster, OWN)
        for server in cluster.servers:
            server.process.server.core.clock.source.skew_ns += jump_days * 86400 * 10**9
        await asyncio.sleep(20)
        assert log_formats(cluster) == {PREVIOUS}
        await asyncio.sleep(50)
        assert log_formats(cluster) == {HIGHEST}

    run_scenario(scenario, formats=OLD)


def test_a_waiting_period_of_zero_never_finalizes() -> None:
    async def scenario(cluster: SimCluster) -> None:
        cluster.settings["auto_finalize_after_s"] = 0.0
        await install(cluster, OWN)
        await asyncio.sleep(20)
        status = await upgrade_status(cluster)
        assert (status["State"], status["AutoFinalizeAt"]) == ("pending", ZERO_TIME)

    run_scenario(scenario, formats=OLD)


def test_the_upgrade_fault_downgrades_and_finalizes() -> None:
    verdicts = (run_seed(seed) for seed in range(3, 60, 3))
    verdict = next(v for v in verdicts if v.violation or DOWNGRADE in v.faults)
    assert verdict.violation == ""


def test_control_unrequested_finalization_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(LogFormats, "_deadline_ns", lambda self: 1)
    violations = (run_seed(seed, trouble_s=5.0).violation for seed in range(3, 60, 3))
    assert any("rose before the upgrade was finalized" in text for text in violations)


def test_downgraded_server_does_not_participate_and_logs_why(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def scenario(cluster: SimCluster) -> None:
        leader = cluster.leader()
        downgraded = next(s for s in cluster.servers if s is not leader)
        await downgraded.upgrade(OLD)
        await asyncio.sleep(10)
        assert cluster.leader() is not downgraded
        others = [s for s in cluster.servers if s is not downgraded]
        assert {log_format(s) for s in others} == {HIGHEST}
        at = max(s.process.store.index for s in others if s.process)
        assert downgraded.process is None or downgraded.process.store.index < at
        await downgraded.upgrade(OWN)
        await until(lambda: downgraded.process is not None and downgraded.process.store.index >= at)

    with caplog.at_level(logging.INFO):
        run_scenario(scenario)
    assert matching_logs(
        caplog,
        f"this server reads 1 to {PREVIOUS}; it cannot participate until it runs the same version",
    )
    assert matching_logs(caplog, f"reads formats only up to {PREVIOUS}")


def test_fully_downgraded_cluster_stops_with_a_clear_error(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def scenario(cluster: SimCluster) -> None:
        for server in cluster.servers:
            await server.crash(power=False)
            server.formats = OLD
        for server in cluster.servers:
            await server.start()
        await until(lambda: bool(cluster.broken))
        assert f"supports formats 1 to {PREVIOUS}. Install the version" in cluster.broken[0]

    run_scenario(scenario)


def test_outdated_server_cannot_join_and_both_sides_log_it(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def scenario(cluster: SimCluster) -> None:
        leader = cluster.leader()
        assert leader is not None
        lost = next(s for s in cluster.servers if s is not leader)
        gone = lost.id
        await lost.lose_disk()
        lost.formats = OLD
        await lost.start()
        await asyncio.sleep(30)
        leader = cluster.leader()
        assert leader is not None
        assert leader.process is not None
        ids = {peer.id for peer, _ in leader.process.raft.peers()}
        assert lost.id not in ids
        assert gone not in ids
        await lost.upgrade()
        await until(lambda: log_format(lost) == HIGHEST)

    with caplog.at_level(logging.INFO):
        run_scenario(scenario)
    assert matching_logs(caplog, "this server is not participating in the cluster")
    assert matching_logs(caplog, "failed to change server membership")


def test_control_a_leader_that_writes_what_others_cannot_read_is_caught(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(LogFormats, "common", lambda self: HIGHEST)
    monkeypatch.setattr(LogFormats, "too_old", lambda self, hello: "")
    violations = [run_seed(seed, trouble_s=10.0).violation for seed in (3, 6, 9)]
    assert any("LogFormatError" in text or "log" in text for text in violations), violations
