"""An agent that dumps every row of its state: dumping_agent.py {record|INDEX} CONFIGURATION.

With `record`, it waits until every table has a row, and saves that moment in `full/` next to the configuration, as a
power loss would leave it. With an index, it writes `replayed.json` when it has replayed its log up to there.
"""

import asyncio
import shutil
import sys
from pathlib import Path

import msgspec

from nomadpy.daemon.main import main
from nomadpy.daemon.process import Node
from nomadpy.feature_state.backups import BackupRecordsUpdate
from nomadpy.feature_state.node_pool_scaling.state import PoolScalingSet
from nomadpy.feature_state.recommendations import UsageRecord
from nomadpy.feature_state.regions import RegionServersSet, Replicate
from nomadpy.feature_state.volume_operations.commands import (
    VolumeReplicasWrite,
    VolumeReplicationSet,
)
from nomadpy.fsm import commands
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.autoscaling.pool_scaling import PoolScaling
from nomadpy.models.autoscaling.recommendation import Usage
from nomadpy.models.cluster.backups import BackupRecord, RestoreTest
from nomadpy.models.cluster.joining import JoinRecord
from nomadpy.models.cluster.regions import RegionServer, SharedRows
from nomadpy.models.cluster.restarts import AnnouncedRestart
from nomadpy.models.cluster.trust import AgentCertificate
from nomadpy.models.jobs.run import RETENTION_TICK_NS
from nomadpy.models.nodes.volume_replica import ReplicaGeneration, ReplicationPolicy, VolumeReplica
from nomadpy.state import archived_runs
from nomadpy.state.engine.table import values
from nomadpy.state.persistence import persist
from nomadpy.state.schema import HOST_VOLUMES, RUN_SEGMENTS, RUNS

_ID = "5b0c1d2e-3f40-4a51-8b62-7c83d94ea5f6"
_LATER_NS = 4_000_000_000 * 10**9


def dump_rows(snapshot):
    """Return JSON with each table's rows by key."""
    tables = {
        name: {str(key): table.get(key) for key in table.keys()}  # noqa: SIM118
        for name, table in snapshot.tables.items()
    }
    return msgspec.json.encode({"index": snapshot.index, "tables": tables}, order="deterministic")


def _leader_commands():
    """What a leader would propose if it had another region, a cloud, a joined host and hours of samples."""
    server = RegionServer(id=_ID, name="west1", datacenter="dc1", rpc="127.0.0.78:1", version="1")
    usage = Usage(target=("default", "live", "app", "main", "CPU"), lowest=3, weights=(0.5, 2.0))
    certificate = AgentCertificate(id=_ID, role="client", key="ab", keys={"ab": _LATER_NS})
    return [
        RegionServersSet(region="west", servers=[server]),
        Replicate(source=_ID, rows=SharedRows(namespaces=[Namespace(name="copied")])),
        PoolScalingSet(scaling=PoolScaling(pool="batch", add_after=_LATER_NS)),
        UsageRecord(usages=[usage]),
        commands.RestartAnnounce(restart=AnnouncedRestart(id="0123abcd", host="gone", end_time=1)),
        commands.AgentCertificatesUpsert(seen=[certificate]),
        commands.RunsDelete(run_ids=[], clock_ns=RETENTION_TICK_NS),
    ]


async def _protect_volume(server):
    """Store what a leader would if it had a second client and a backup destination."""

    def volume():
        table = server.store.snapshot().rows(HOST_VOLUMES)
        (key,) = (key for key, row in table.items() if row.name == "kept")
        return table.get(key)

    propose, volume_id = server.server.core.propose, volume().id
    policies = {volume_id: ReplicationPolicy()}
    await propose(VolumeReplicationSet(namespace="default", policies=policies))
    epoch = volume().epoch
    generation = ReplicaGeneration(id=_ID, epoch=epoch, time=_LATER_NS, size_bytes=4096)
    replica = VolumeReplica(
        namespace="default", volume_id=volume_id, node_id=_ID, generation=generation, epoch=epoch
    )
    test = RestoreTest(time=_LATER_NS, passed_time=_LATER_NS, downloaded_bytes=4096)
    backup = BackupRecord(kind="volume", namespace="default", id=volume_id, name="kept", test=test)
    await propose(VolumeReplicasWrite(added=[replica]))
    await propose(BackupRecordsUpdate(changes=[(("volume", "default", volume_id), backup)]))


async def _archive_runs(server):
    """Archive two results and delete one of them early, as a leader would in a full namespace."""
    propose = server.server.core.propose
    rows = values(server.store.snapshot().rows(RUNS))
    unprotected = [row for row in rows if row.run.finished and not row.fingerprint]
    segments = [archived_runs.compress([archived_runs.encode(row)]) for row in unprotected[:2]]
    await propose(commands.RunsArchive(segments=segments))
    oldest = min(server.store.snapshot().rows(RUN_SEGMENTS).keys())
    await propose(commands.RunSegmentsDelete(numbers=[oldest]))


async def _use_join_token(server):
    token = next(iter(server.store.snapshot().join_tokens()))
    record = JoinRecord(token_id=token.id, role="client", node_name="w1", address="192.0.2.7")
    command = commands.JoinTokenUse(id=token.id, role="client", machine="ab", record=record)
    await server.server.core.propose(command)


async def _record(server, directory):
    while server.store.snapshot().job("default", "last") is None:
        await asyncio.sleep(0.5)
    for command in _leader_commands():
        await server.server.core.propose(command)
    await _protect_volume(server)
    await _archive_runs(server)
    await _use_join_token(server)
    while empty := [name for name, rows in server.store.snapshot().tables.items() if not len(rows)]:
        print("Empty tables:", *empty, flush=True)
        await asyncio.sleep(1)
    snapshot, full = server.store.snapshot(), directory / "full"
    shutil.copytree(directory / "data/server", full / "data/server")
    (full / "state.bin").write_bytes(b"".join(persist.write(snapshot)))
    (full / "rows.json").write_bytes(dump_rows(snapshot))


def _run(mode, configuration):
    directory, tasks = Path(configuration).parent, []

    def build(config):
        node = Node(config)
        store = node.server.store

        def on_change(changes):
            if str(changes.index) == mode:
                (directory / "replayed.json").write_bytes(dump_rows(store.snapshot()))

        if mode == "record":
            tasks.append(asyncio.ensure_future(_record(node.server, directory)))
        else:
            store.subscribe(on_change)
        return node

    return main({"config": [configuration]}, build)


if __name__ == "__main__":
    sys.exit(_run(*sys.argv[1:]))
