"""How a stack's volumes get their replication settings, and what `up` says about them."""

import pytest

from nomadpy.api_client.client import Settings
from nomadpy.cli.files.volume_spec import read_spec
from nomadpy.models.jobs.preview import preview_name
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.nodes.volume_backup import VolumeOperation
from nomadpy.models.nodes.volume_replica import ONLY_NODE, ReplicationPolicy, ReplicationStatus
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.runtime.units import SECOND
from nomadpy.stacks.reporting.protection import Protection, summarize
from tests.support.import_samples import imported

ON = ReplicationPolicy()


def convert(setting="", service="", name="s"):
    text = f"""
services:
  db: {{image: i, volumes: ["data:/data", "wal:/wal"], {service}}}
volumes:
  data: {{{setting and "x-nomadpy-replication: "}{setting}}}
  wal:
"""
    return imported("compose", text, options={"compose_semantics": True, "name": name})


@pytest.mark.parametrize(
    ("setting", "data", "wal"),
    [
        ("", (True, 300, 0), (True, 300, 0)),
        ("false", (False, 300, 0), (True, 300, 0)),
        ("{interval: 1m, failover_max_age: 10m}", (True, 60, 600), (True, 60, 600)),
    ],
)
def test_volumes_are_replicated_together_unless_they_opt_out(setting, data, wal):
    result = convert(setting)
    (volumes,) = result.stack.volumes
    for name, (enabled, interval_s, max_age_s) in {"s-data": data, "s-wal": wal}.items():
        expected = {
            "Enabled": enabled,
            "Interval": interval_s * SECOND,
            "FailoverMaxAge": max_age_s * SECOND,
        }
        assert volumes.request(name)["Replication"] == expected
        assert {"FailoverMaxAge": 0} | read_spec(volumes.specification(name), name="f")[
            "Replication"
        ] == expected
    assert (volumes.declared_policy("s-data") is None, result.missing) == (not setting, [])


@pytest.mark.parametrize(
    ("setting", "message"),
    [
        ("{interval: 10s}", "between 1m"),
        ("{failover_max_age: 5m}", "between 7m"),
        ("{intervall: 1m}", "not a replication setting"),
    ],
)
def test_a_setting_that_could_not_work_is_rejected(setting, message):
    with pytest.raises(InvalidRequestError, match=message):
        convert(setting)


@pytest.mark.parametrize("setting", ["", "{interval: 1m}"])
def test_a_previews_volumes_get_no_replica(setting):
    (volumes,) = convert(setting, name=preview_name("shop", "fix")).stack.volumes
    assert [volumes.request(name)["Replication"]["Enabled"] for name in volumes.names] == [
        False
    ] * 2


def test_backup_commands_become_actions():
    hooks = 'x-nomadpy-before-backup: "dump >/data/d", x-nomadpy-after-backup: [rm, /data/d]'
    actions = convert(service=hooks).group().tasks[0].actions
    assert {action.name: [action.command, *action.args] for action in actions} == {
        "before-backup": ["/bin/sh", "-c", "dump >/data/d"],
        "after-backup": ["rm", "/data/d"],
    }


@pytest.mark.parametrize(
    ("status", "summary", "step"),
    [
        (
            ReplicationStatus(
                state="current", policy=ON, node_name="h2", time=60 * SECOND, interval=610 * SECOND
            ),
            "copied to h2 every 10 minutes, most recently 40 seconds ago",
            "backup enable",
        ),
        (
            ReplicationStatus(state="pending", policy=ON),
            "the first copy to another host is pending",
            "backup enable",
        ),
        (
            ReplicationStatus(state="pending", policy=ON, problem="It is full", is_stalled=True),
            "on one host only",
            "It is full",
        ),
        (
            ReplicationStatus(state="no-node", policy=ON, problem=ONLY_NODE),
            "on one host only",
            "cluster add",
        ),
        (ReplicationStatus(state="off"), "on one host only", "volume replica enable"),
    ],
)
def test_the_summary_reports_only_copies_that_exist(status, summary, step):
    volume = HostVolume(name="data", namespace="default", plugin_id="mkdir")
    lines = summarize([Protection(volume, status)], [], Settings(), 100 * SECOND)
    assert lines[0] == f"Data: {summary}. No off-site backup. No alert channel."
    assert step in lines[1]


def test_the_summary_lists_every_node_with_a_copy():
    volume = HostVolume(name="data")
    copies = [
        Protection(volume, ReplicationStatus(state="current", node_name=name, time=SECOND))
        for name in ("h3", "h1", "h2")
    ]
    assert "copied to h1, h2 and h3 " in summarize(copies, [], Settings(), 100 * SECOND)[0]


def test_an_earlier_backup_does_not_hide_a_failed_one():
    failed = VolumeOperation(id="o", kind="backup", step="", error="the hook failed")
    volume = HostVolume(name="data", last_backup_time=SECOND, operation=failed)
    lines = summarize(
        [Protection(volume, ReplicationStatus(state="off"))], [], Settings(), 55 * SECOND
    )
    assert "Backed up 54 seconds ago. The last backup of data failed" in lines[0]
