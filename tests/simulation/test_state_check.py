"""Servers compare state checksums, and every server reports a single diverged row."""

import logging

import msgspec
import pytest

from nomadpy.models.calls import Read
from nomadpy.rpc.methods import operator
from nomadpy.server.cluster.peers.state_check import Verdict
from nomadpy.simulator import loop as virtual
from nomadpy.simulator.cluster import SimCluster, SimServer
from nomadpy.state.schema import NODES
from tests.support.simulation.waiting import until


def verdict(server: SimServer) -> Verdict:
    assert server.process is not None
    return server.process.server.state_check.verdict


async def formed(cluster: SimCluster) -> None:
    await cluster.start()
    await until(lambda: all(verdict(s).compared == len(cluster.servers) for s in cluster.servers))


def corrupt(server: SimServer) -> str:
    """Change one node row on one server, bypassing the log, and return the node's ID."""
    assert server.process is not None
    store = server.process.store
    state = store.snapshot()
    node = next(iter(state.nodes()))
    writer = state.tables[NODES.name].writer()
    writer.put(node.id, msgspec.structs.replace(node, name="another"))
    tables = {**state.tables, NODES.name: writer.commit()}
    store._current = state.with_tables(tables)
    return node.id


def test_equal_servers_compare_repeatedly_and_log_nothing(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def main() -> None:
        cluster = SimCluster(3, servers=3, clients=2)
        try:
            await formed(cluster)
            first = verdict(cluster.servers[0]).index
            await until(lambda: all(verdict(s).index > first + 10 for s in cluster.servers))
            assert not any(verdict(s).odd for s in cluster.servers)
        finally:
            await cluster.close()

    with caplog.at_level(logging.ERROR):
        virtual.run(main)
    assert not caplog.records


@pytest.mark.parametrize("role", ["follower", "leader"])
def test_one_changed_row_is_found_and_named_by_every_server(
    role: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        cluster = SimCluster(4, servers=3, clients=2)
        try:
            await formed(cluster)
            leader = cluster.leader()
            assert leader is not None
            victim = next(s for s in cluster.servers if (s is leader) == (role == "leader"))
            corrupt(victim)
            await until(lambda: all(verdict(s).odd for s in cluster.servers))
            for server in cluster.servers:
                assert list(verdict(server).odd) == [victim.id]
                assert verdict(server).odd[victim.id] == ["nodes"]
                assert server.process is not None
                stats = server.process.server.state_check.stats()
                assert stats["differing_servers"] == f"{victim.name}:nodes"
            process = leader.process
            assert process is not None
            response = await process.server.call(operator.AUTOPILOT_HEALTH, Read())
            health = {s["ID"]: s["Healthy"] for s in msgspec.json.decode(response.body)["Servers"]}
            assert health == {s.id: s is not victim for s in cluster.servers}
        finally:
            await cluster.close()

    with caplog.at_level(logging.ERROR):
        virtual.run(main)
    warnings = [r for r in caplog.records if "diverged from the others" in r.getMessage()]
    assert len(warnings) >= 3
    for warning in warnings:
        fields = warning.fields  # type: ignore[attr-defined]
        assert fields["tables"] == "nodes"
        assert fields["index"] > 0
        assert len(fields["sums"]) == len(fields["others"]) == 32
        assert fields["sums"] != fields["others"]


def test_rejoined_server_converges(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        cluster = SimCluster(5, servers=3, clients=2)
        try:
            await formed(cluster)
            leader = cluster.leader()
            victim = next(s for s in cluster.servers if s is not leader)
            corrupt(victim)
            await until(lambda: all(verdict(s).odd for s in cluster.servers))
            # Follow the message's advice.
            await victim.lose_disk()
            await victim.start()
            await until(
                lambda: all(
                    verdict(s).compared == 3 and not verdict(s).odd for s in cluster.servers
                ),
                seconds=180,
            )
        finally:
            await cluster.close()

    with caplog.at_level(logging.INFO):
        virtual.run(main)
    assert "states are consistent again" in caplog.text
