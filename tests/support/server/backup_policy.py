"""Enable the backup policy on simulated servers. Virtual time has no sockets, so a list stands in for the bucket."""

import asyncio

from nomadpy.backups.s3 import StorageError
from nomadpy.models.cluster.backup_calls import BackupWrite, TaskResult
from nomadpy.models.cluster.backups import BackupChange, BackupSchedule, Storage
from nomadpy.models.cluster.settings import APPLIED_ATTRIBUTE
from nomadpy.models.envelope import WriteOptions
from nomadpy.rpc.methods import backups as methods
from nomadpy.server.applications.backups import access_recorder, enabling, endpoints, fence
from nomadpy.server.applications.backups.state_backups import StateBackups

STORAGE = Storage(
    url="s3://backups/prod",
    endpoint="http://127.0.0.1:1",
    access_key_id="the-access-key",
    secret_access_key="the-secret-key",
)


class SimulatedBucket:
    """Create it before the servers. saved_by: the server that saved each snapshot."""

    def __init__(self, monkeypatch):
        self.saved_by, self.is_down, self.result = [], False, TaskResult(passed=True)
        self.markers, self.access_records = set(), []

        async def save(backups, _):
            if self.is_down:
                raise StorageError("cannot connect")
            self.saved_by.append(backups._core.settings.name)

        def record_access(_storage, _cluster_id, _keys, record):
            if self.is_down:
                raise StorageError("cannot connect")
            self.access_records.append(record)

        monkeypatch.setattr(access_recorder, "in_thread", lambda work, *_: asyncio.sleep(0, work()))
        monkeypatch.setattr(access_recorder.access_record, "write", record_access)
        monkeypatch.setattr(StateBackups, "save", save)
        monkeypatch.setattr(StateBackups, "test", self.respond)
        monkeypatch.setattr(endpoints, "check_storage", self.respond)
        monkeypatch.setattr(enabling, "check_storage", self.respond)
        monkeypatch.setattr(enabling, "in_thread", lambda work, *_: asyncio.sleep(0, work()))
        monkeypatch.setattr(enabling, "_with_region", lambda storage: storage)
        monkeypatch.setattr(enabling.ownership, "claim", lambda *_, **__: "")
        monkeypatch.setattr(fence, "in_thread", lambda work, *_: asyncio.sleep(0, work()))
        monkeypatch.setattr(fence.retirement, "markers", lambda _: set(self.markers))
        monkeypatch.setattr(fence.retirement, "mark", lambda _, names: self.markers.update(names))

    async def respond(self, *_):
        return self.result

    async def connect(self, store):
        for node in store.nodes:
            node.dispatcher.register(methods.CHECK_NODE, self.respond)
            node.dispatcher.register(methods.RUN_TASK, self.respond)
            await node.node.register(
                attributes=node.node.node.attributes | {APPLIED_ATTRIBUTE: "999999"}
            )


async def enable(world, token="", storage=STORAGE, **schedule):
    change = BackupChange(storage=storage, schedule=BackupSchedule(**schedule))
    await world.call(methods.ENABLE, BackupWrite(change=change, options=WriteOptions(token=token)))
