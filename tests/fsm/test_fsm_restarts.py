"""Announced restarts are rows of their own from log format 16, and silences before it."""

import pytest
from msgspec.structs import replace

from nomadpy.feature_state.alerts import ALERT_SILENCES, AlertSilenceSet, restart_command
from nomadpy.fsm.commands import ClusterMetadataSet, LogFormatSet, Noop, RestartAnnounce
from nomadpy.models.cluster.alerts import AGENT_RESTART, FAULT, AlertSilence
from nomadpy.models.cluster.restarts import AnnouncedRestart
from nomadpy.runtime.units import SECOND
from nomadpy.state.engine.table import values
from nomadpy.state.persistence import persist
from nomadpy.state.schema import RESTARTS
from nomadpy.state.tables.restarts import MAX_RESTARTS, restarting_hosts
from tests.fsm.test_fsm_formats import restored
from tests.support.fsm.fsm_samples import START_NS, Machine

END_NS = START_NS + 600 * SECOND
UPGRADE = AnnouncedRestart(
    id="a", host="db1", end_time=END_NS, keeps_tasks=True, comment=AGENT_RESTART
)
TEST = AlertSilence(id="b", namespace="*", subject="host/db2", kind=FAULT, end_time=END_NS)


def cluster(log_format):
    m = Machine()
    m.run(ClusterMetadataSet(cluster_id="c1", log_format=log_format))
    return m


def rows(m, table):
    return list(values(m.state.rows(table)))


@pytest.mark.parametrize("by_restore", [False, True], ids=["finalization", "restore"])
def test_a_restart_from_the_previous_format_moves_to_its_table(by_restore):
    m = cluster(15)
    m.run(restart_command(m.state, UPGRADE))
    m.run(AlertSilenceSet(key=("*", "b"), silence=TEST))
    assert rows(m, RESTARTS) == []
    assert restarting_hosts(m.state, m.now_ns, agent_only=True) == {"db1"}
    if by_restore:
        saved, m = b"".join(persist.write(m.state)), cluster(16)
        for _ in range(3):
            m.run(Noop())
        restored(m, saved)
    else:
        m.run(LogFormatSet(version=16))
    assert rows(m, RESTARTS) == [UPGRADE]
    assert rows(m, ALERT_SILENCES) == [TEST]
    assert restarting_hosts(m.state, m.now_ns) == {"db1", "db2"}
    assert restarting_hosts(m.state, m.now_ns, agent_only=True) == {"db1"}
    assert restarting_hosts(m.state, END_NS) == set()


def test_a_restart_that_was_proposed_before_finalization_is_stored_in_the_table():
    m = cluster(15)
    command = restart_command(m.state, UPGRADE)
    m.run(LogFormatSet(version=16))
    m.run(command)
    assert (rows(m, RESTARTS), rows(m, ALERT_SILENCES)) == ([UPGRADE], [])


def test_only_restarts_that_have_not_ended_count_toward_the_limit():
    m = cluster(16)
    for number in range(MAX_RESTARTS):
        m.run(RestartAnnounce(restart=replace(UPGRADE, id=str(number))))
    assert "the limit is 100" in m.apply_rejected(RestartAnnounce(restart=UPGRADE)).message
    m.run(RestartAnnounce(restart=replace(UPGRADE, id="0", end_time=m.now_ns)))
    m.run(RestartAnnounce(restart=UPGRADE))
    assert len(rows(m, RESTARTS)) == MAX_RESTARTS
