"""Persist client state across restarts: node identity, allocations, tasks and dynamic metadata.

Every `put` is durable when it returns (WAL, synchronous FULL), and concurrent writers share one commit. If the file
is corrupt (local_database.py), the client joins as a new node and the servers replace its allocations. That
restarts tasks, but refusing to start would lose the whole node, and the file is not a source of truth for the
cluster. A single corrupt row is logged and skipped, and any tasks it described are stopped (strays.py).
"""

import asyncio
import collections
import concurrent.futures
import sqlite3
from collections.abc import Callable
from pathlib import Path
from typing import Any, Protocol

import msgspec

from nomadpy.agent.runner.task_machine import TaskRecord
from nomadpy.agent.state.local_database import DamagedError, open_or_replace, opened, sealed
from nomadpy.models.allocations.allocation import Allocation, AllocDeploymentStatus
from nomadpy.models.nodes.volume_backup import VolumeCopy
from nomadpy.runtime import logs

log = logs.get(__name__)

_VOLUME = "volume/"
"""The key prefix for volumes in the facts table."""
_HOOK = "hook/"
"""The key prefix for hook states in the facts table: hook/ALLOCATION/TASK/HOOK, with no task for allocation hooks.

Versions without hooks ignore these keys, so they need no format change.
"""


class NodeIdentity(msgspec.Struct, frozen=True, kw_only=True):
    """The node's identity. The first registration binds the secret to the ID."""

    id: str
    secret: str

    def __repr__(self) -> str:
        """Omit the secret, because a repr can end up in logs."""
        return f"NodeIdentity(id={self.id!r})"


class AllocRecord(msgspec.Struct, frozen=True, kw_only=True):
    """An allocation's last known state. since_ns: the wall-clock time it arrived on this node.

    hooks: hook states by task and hook name; allocation hooks use the task name "".
    """

    alloc: Allocation
    tasks: dict[str, TaskRecord] = {}
    hooks: dict[str, dict[str, bytes]] = {}
    health: AllocDeploymentStatus | None = None
    since_ns: int = 0


class VolumeRecord(msgspec.Struct, frozen=True, kw_only=True):
    """A dynamic volume on this node. plugin_id: "" if it was registered rather than created. path: "" until created.

    Capacities are in bytes; 0 means no limit. deleting: deletion started but has not succeeded yet.
    arrival_time: when its move or recovery to this node started. copy: set once the volume has been set aside.
    undeleted_from: the ID of the deleted volume whose data it took over.
    """

    id: str
    name: str
    namespace: str = "default"
    plugin_id: str = ""
    path: str = ""
    capacity_bytes: int = 0
    capacity_min_bytes: int = 0
    capacity_max_bytes: int = 0
    parameters: dict[str, str] = {}
    deleting: bool = False
    arrival_time: int = 0
    copy: VolumeCopy | None = None
    undeleted_from: str = ""


class LocalState(Protocol):
    """Storage for state that must survive an agent restart."""

    async def node(self) -> NodeIdentity | None:
        """The node's identity, None before the first `put_node`."""
        ...

    async def put_node(self, identity: NodeIdentity) -> None:
        """Store the node's identity."""
        ...

    async def meta(self) -> dict[str, str | None]:
        """Metadata set at run time; None hides a static key."""
        ...

    async def put_meta(self, meta: dict[str, str | None]) -> None:
        """Replace the metadata set at run time."""
        ...

    async def access_control(self) -> bool:
        """Whether the servers last reported that ACLs are enabled; False before any report."""
        ...

    async def put_access_control(self, on: bool) -> None:
        """Store the ACL status reported by the servers."""
        ...

    async def cluster_id(self) -> str:
        """The cluster ID last reported by the servers; "" before any report."""
        ...

    async def put_cluster_id(self, cluster_id: str) -> None:
        """Store the cluster ID."""
        ...

    async def allocs(self) -> list[AllocRecord]:
        """Return all stored allocations, sorted by ID."""
        ...

    async def put_alloc(self, alloc: Allocation, *, since_ns: int) -> None:
        """Store a new or updated allocation, preserving its tasks and health. since_ns applies only to a new one."""
        ...

    async def put_task(self, alloc_id: str, task: str, record: TaskRecord) -> None:
        """Store a task's record."""
        ...

    async def put_health(self, alloc_id: str, health: AllocDeploymentStatus | None) -> None:
        """Store the health of a stored allocation."""
        ...

    async def put_hook(self, alloc_id: str, task: str, hook: str, state: bytes) -> None:
        """Store a hook's state; b"" removes it. task: "" for an allocation hook.

        Also raises OSError if the allocation is not stored, because the state would never be read.
        """
        ...

    async def delete_alloc(self, alloc_id: str) -> None:
        """Remove an allocation, its tasks and the states of its hooks."""
        ...

    async def volumes(self) -> list[VolumeRecord]:
        """Return this node's dynamic volumes, sorted by ID."""
        ...

    async def put_volume(self, volume: VolumeRecord) -> None:
        """Store a new or updated volume."""
        ...

    async def delete_volume(self, volume_id: str) -> None:
        """Remove a volume's record."""
        ...

    async def close(self) -> None:
        """Close the store."""
        ...


class MemoryState:
    """In-memory LocalState for the simulator and dev agents. It can be reused by a later agent in the same process."""

    def __init__(self) -> None:
        self._node: NodeIdentity | None = None
        self._meta: dict[str, str | None] = {}
        self._allocs: dict[str, AllocRecord] = {}
        self._volumes: dict[str, VolumeRecord] = {}
        self._access_control = False
        self._cluster_id = ""

    async def node(self) -> NodeIdentity | None:
        """See LocalState."""
        return self._node

    async def put_node(self, identity: NodeIdentity) -> None:
        """See LocalState."""
        self._node = identity

    async def meta(self) -> dict[str, str | None]:
        """See LocalState."""
        return dict(self._meta)

    async def put_meta(self, meta: dict[str, str | None]) -> None:
        """See LocalState."""
        self._meta = dict(meta)

    async def access_control(self) -> bool:
        """See LocalState."""
        return self._access_control

    async def put_access_control(self, on: bool) -> None:
        """See LocalState."""
        self._access_control = on

    async def cluster_id(self) -> str:
        """See LocalState."""
        return self._cluster_id

    async def put_cluster_id(self, cluster_id: str) -> None:
        """See LocalState."""
        self._cluster_id = cluster_id

    async def allocs(self) -> list[AllocRecord]:
        """See LocalState."""
        return [self._allocs[key] for key in sorted(self._allocs)]

    async def put_alloc(self, alloc: Allocation, *, since_ns: int) -> None:
        """See LocalState."""
        old = self._allocs.get(alloc.id)
        if old is None:
            self._allocs[alloc.id] = AllocRecord(alloc=alloc, since_ns=since_ns)
        else:
            self._allocs[alloc.id] = msgspec.structs.replace(old, alloc=alloc)

    async def put_task(self, alloc_id: str, task: str, record: TaskRecord) -> None:
        """See LocalState."""
        old = self._allocs.get(alloc_id)
        if old is not None:
            tasks = {**old.tasks, task: record}
            self._allocs[alloc_id] = msgspec.structs.replace(old, tasks=tasks)

    async def put_health(self, alloc_id: str, health: AllocDeploymentStatus | None) -> None:
        """See LocalState."""
        old = self._allocs.get(alloc_id)
        if old is not None:
            self._allocs[alloc_id] = msgspec.structs.replace(old, health=health)

    async def put_hook(self, alloc_id: str, task: str, hook: str, state: bytes) -> None:
        """See LocalState."""
        old = self._allocs.get(alloc_id)
        if old is None and state:
            raise OSError(f"allocation {alloc_id} is not stored")
        if old is not None:
            states = {**old.hooks.get(task, {}), hook: state}
            kept = {name: data for name, data in states.items() if data}
            hooks = {
                name: by_hook for name, by_hook in {**old.hooks, task: kept}.items() if by_hook
            }
            self._allocs[alloc_id] = msgspec.structs.replace(old, hooks=hooks)

    async def delete_alloc(self, alloc_id: str) -> None:
        """See LocalState."""
        self._allocs.pop(alloc_id, None)

    async def volumes(self) -> list[VolumeRecord]:
        """See LocalState."""
        return [self._volumes[key] for key in sorted(self._volumes)]

    async def put_volume(self, volume: VolumeRecord) -> None:
        """See LocalState."""
        self._volumes[volume.id] = volume

    async def delete_volume(self, volume_id: str) -> None:
        """See LocalState."""
        self._volumes.pop(volume_id, None)

    async def close(self) -> None:
        """See LocalState."""


class _Job:
    """A queued database operation and its waiter."""

    def __init__(self, work: Callable[[sqlite3.Connection], Any]) -> None:
        self.work = work
        self.done: concurrent.futures.Future[Any] = concurrent.futures.Future()


class SQLiteState:
    """LocalState in a SQLite file, accessed from one dedicated thread."""

    def __init__(self, path: Path, *, fsync: bool = True) -> None:
        """Open or create the file, which blocks for a few milliseconds. Raises OSError.

        fsync: if False, writes survive a process exit but not a power loss.
        """
        path.parent.mkdir(parents=True, exist_ok=True)
        self._path = path
        self._database = open_or_replace(path, _check_identity)
        if not fsync:
            self._database.execute("PRAGMA synchronous = OFF")
        self._jobs: collections.deque[_Job] = collections.deque()
        self._thread = concurrent.futures.ThreadPoolExecutor(1, thread_name_prefix="local-state")

    async def node(self) -> NodeIdentity | None:
        """See LocalState."""
        raw = await self._fact("node")
        return None if raw is None else msgspec.msgpack.decode(raw, type=NodeIdentity)

    async def put_node(self, identity: NodeIdentity) -> None:
        """See LocalState."""
        await self._put_fact("node", msgspec.msgpack.encode(identity))

    async def meta(self) -> dict[str, str | None]:
        """See LocalState. Corrupt metadata is logged and dropped."""
        try:
            raw = await self._fact("meta")
        except DamagedError as cause:
            log.error("stored dynamic metadata was lost", error=str(cause))
            return {}
        return {} if raw is None else msgspec.msgpack.decode(raw, type=dict[str, str | None])

    async def put_meta(self, meta: dict[str, str | None]) -> None:
        """See LocalState."""
        await self._put_fact("meta", msgspec.msgpack.encode(meta))

    async def access_control(self) -> bool:
        """See LocalState. If the record is corrupt, ACLs are enforced until a server reports otherwise."""
        try:
            raw = await self._fact("access_control")
        except DamagedError as cause:
            log.error("stored ACL status was lost", error=str(cause))
            return True
        return raw is not None and msgspec.msgpack.decode(raw, type=bool)

    async def put_access_control(self, on: bool) -> None:
        """See LocalState."""
        await self._put_fact("access_control", msgspec.msgpack.encode(on))

    async def cluster_id(self) -> str:
        """See LocalState. A corrupt record is treated as missing, since the servers will resend it."""
        try:
            raw = await self._fact("cluster_id")
        except DamagedError as cause:
            log.error("stored cluster ID was lost", error=str(cause))
            return ""
        return "" if raw is None else msgspec.msgpack.decode(raw, type=str)

    async def put_cluster_id(self, cluster_id: str) -> None:
        """See LocalState."""
        await self._put_fact("cluster_id", msgspec.msgpack.encode(cluster_id))

    async def allocs(self) -> list[AllocRecord]:
        """See LocalState. A row that cannot be decoded is logged and skipped."""
        return await self._run(_read_allocs)

    async def put_alloc(self, alloc: Allocation, *, since_ns: int) -> None:
        """See LocalState."""
        raw = msgspec.msgpack.encode(alloc)

        def work(database: sqlite3.Connection) -> None:
            existing = database.execute("SELECT since_ns FROM allocs WHERE id = ?", (alloc.id,))
            row = existing.fetchone()
            since = since_ns if row is None else row[0]
            database.execute(
                "INSERT INTO allocs (id, alloc, since_ns) VALUES (?, ?, ?)"
                " ON CONFLICT (id) DO UPDATE SET alloc = excluded.alloc",
                (alloc.id, sealed(raw, "alloc", alloc.id, str(since)), since),
            )

        await self._run(work)

    async def put_task(self, alloc_id: str, task: str, record: TaskRecord) -> None:
        """See LocalState. The record is dropped if its allocation is not stored."""
        raw = sealed(msgspec.msgpack.encode(record), "task", alloc_id, task)
        await self._execute(
            "INSERT INTO tasks (alloc_id, task, record)"
            " SELECT id, ?, ? FROM allocs WHERE id = ?"
            " ON CONFLICT (alloc_id, task) DO UPDATE SET record = excluded.record",
            (task, raw, alloc_id),
        )

    async def put_health(self, alloc_id: str, health: AllocDeploymentStatus | None) -> None:
        """See LocalState."""
        raw = None if health is None else sealed(msgspec.msgpack.encode(health), "health", alloc_id)
        await self._execute("UPDATE allocs SET health = ? WHERE id = ?", (raw, alloc_id))

    async def put_hook(self, alloc_id: str, task: str, hook: str, state: bytes) -> None:
        """See LocalState."""
        name = f"{_HOOK}{alloc_id}/{task}/{hook}"
        if not state:
            await self._execute("DELETE FROM facts WHERE name = ?", (name,))
            return
        value = sealed(state, "fact", name)

        def work(database: sqlite3.Connection) -> int:
            return database.execute(
                "INSERT OR REPLACE INTO facts (name, value) SELECT ?, ? FROM allocs WHERE id = ?",
                (name, value, alloc_id),
            ).rowcount

        if await self._run(work) == 0:
            raise OSError(f"allocation {alloc_id} is not stored")

    async def delete_alloc(self, alloc_id: str) -> None:
        """See LocalState."""

        def work(database: sqlite3.Connection) -> None:
            # "0" is the character after "/".
            database.execute(
                "DELETE FROM facts WHERE name > ? AND name < ?",
                (f"{_HOOK}{alloc_id}/", f"{_HOOK}{alloc_id}0"),
            )
            database.execute("DELETE FROM tasks WHERE alloc_id = ?", (alloc_id,))
            database.execute("DELETE FROM allocs WHERE id = ?", (alloc_id,))

        await self._run(work)

    async def volumes(self) -> list[VolumeRecord]:
        """See LocalState. A corrupt record is logged and skipped; its directory is kept."""
        return await self._run(_read_volumes)

    async def put_volume(self, volume: VolumeRecord) -> None:
        """See LocalState."""
        await self._put_fact(_VOLUME + volume.id, msgspec.msgpack.encode(volume))

    async def delete_volume(self, volume_id: str) -> None:
        """See LocalState."""
        await self._execute("DELETE FROM facts WHERE name = ?", (_VOLUME + volume_id,))

    async def close(self) -> None:
        """See LocalState."""
        await asyncio.get_running_loop().run_in_executor(self._thread, self._database.close)
        self._thread.shutdown(wait=False)

    async def _fact(self, name: str) -> bytes | None:
        def work(database: sqlite3.Connection) -> bytes | None:
            row = database.execute("SELECT value FROM facts WHERE name = ?", (name,)).fetchone()
            return None if row is None else bytes(row[0])

        raw = await self._run(work)
        return None if raw is None else opened(raw, "fact", name)

    async def _put_fact(self, name: str, value: bytes) -> None:
        await self._execute(
            "INSERT OR REPLACE INTO facts (name, value) VALUES (?, ?)",
            (name, sealed(value, "fact", name)),
        )

    async def _execute(self, statement: str, values: tuple[Any, ...]) -> None:
        def work(database: sqlite3.Connection) -> None:
            database.execute(statement, values)

        await self._run(work)

    async def _run[T](self, work: Callable[[sqlite3.Connection], T]) -> T:
        job = _Job(work)
        self._jobs.append(job)
        self._thread.submit(self._commit_waiting)
        # Shielded: the write is in the queue and will happen, whether or not its caller still waits.
        result: T = await asyncio.shield(asyncio.wrap_future(job.done))
        return result

    def _commit_waiting(self) -> None:
        # The first caller commits everything that is queued, so later calls find nothing to do.
        batch: list[_Job] = []
        while self._jobs:
            batch.append(self._jobs.popleft())
        if not batch:
            return
        try:
            self._database.execute("BEGIN IMMEDIATE")
            results = [job.work(self._database) for job in batch]
            self._database.execute("COMMIT")
        except (sqlite3.Error, ValueError) as cause:
            if self._database.in_transaction:
                self._database.execute("ROLLBACK")
            for job in batch:
                job.done.set_exception(OSError(f"{self._path}: {cause}"))
            return
        for job, result in zip(batch, results, strict=True):
            job.done.set_result(result)


def _read_allocs(database: sqlite3.Connection) -> list[AllocRecord]:
    tasks: dict[str, dict[str, TaskRecord]] = {}
    for alloc_id, task, raw in database.execute("SELECT alloc_id, task, record FROM tasks"):
        try:
            verified = opened(raw, "task", alloc_id, task)
            record = msgspec.msgpack.decode(verified, type=TaskRecord)
        except ValueError as cause:
            log.error("failed to read task record", alloc_id=alloc_id, task=task, error=str(cause))
            continue
        tasks.setdefault(alloc_id, {})[task] = record
    hooks = _read_hooks(database)
    records: list[AllocRecord] = []
    rows = database.execute("SELECT id, alloc, health, since_ns FROM allocs ORDER BY id")
    for alloc_id, raw, health, since_ns in rows:
        try:
            verified = opened(raw, "alloc", alloc_id, str(since_ns))
            record_ = AllocRecord(
                alloc=msgspec.msgpack.decode(verified, type=Allocation),
                tasks=tasks.get(alloc_id, {}),
                hooks=hooks.get(alloc_id, {}),
                health=None if health is None else _health(alloc_id, health),
                since_ns=since_ns,
            )
        except ValueError as cause:
            log.error("failed to read allocation record", alloc_id=alloc_id, error=str(cause))
            continue
        records.append(record_)
    return records


def _read_hooks(database: sqlite3.Connection) -> dict[str, dict[str, dict[str, bytes]]]:
    """The states of hooks by allocation, task and hook."""
    states: dict[str, dict[str, dict[str, bytes]]] = {}
    rows = database.execute(
        "SELECT name, value FROM facts WHERE name > ? AND name < 'hook0'", (_HOOK,)
    )
    for name, raw in rows:
        try:
            state = opened(raw, "fact", name)
        except ValueError as cause:
            log.error("failed to read hook state", record=name, error=str(cause))
            continue
        alloc_id, _, rest = str(name).removeprefix(_HOOK).partition("/")
        task, _, hook = rest.rpartition("/")
        states.setdefault(alloc_id, {}).setdefault(task, {})[hook] = state
    return states


def _read_volumes(database: sqlite3.Connection) -> list[VolumeRecord]:
    records: list[VolumeRecord] = []
    rows = database.execute("SELECT name, value FROM facts ORDER BY name").fetchall()
    for name, raw in rows:
        if not str(name).startswith(_VOLUME):
            continue
        try:
            verified = opened(raw, "fact", name)
            records.append(msgspec.msgpack.decode(verified, type=VolumeRecord))
        except ValueError as cause:
            log.error("failed to read volume record", record=name, error=str(cause))
    return records


def _health(alloc_id: str, raw: bytes) -> AllocDeploymentStatus:
    return msgspec.msgpack.decode(opened(raw, "health", alloc_id), type=AllocDeploymentStatus)


def _check_identity(database: sqlite3.Connection) -> None:
    """Raise DamagedError if the node's identity is corrupt, since the rest of the state is useless without it."""
    row = database.execute("SELECT value FROM facts WHERE name = 'node'").fetchone()
    if row is None:
        return
    try:
        msgspec.msgpack.decode(opened(row[0], "fact", "node"), type=NodeIdentity)
    except ValueError as cause:
        raise DamagedError(f"node identity: {cause}") from cause
