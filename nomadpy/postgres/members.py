"""Read the status that each member keeps in its task directory."""

import contextlib
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import msgspec

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.routes.jobs import job_allocations
from nomadpy.models.allocations.allocation import AllocationListStub, TaskState
from nomadpy.models.nodes.host_volume import index_of
from nomadpy.postgres.image.member.local import REVISION
from nomadpy.postgres.job import TASK

_TIMEOUT_S = 5


class Replica(msgspec.Struct):
    """A streaming replica, as the primary sees it."""

    sync: bool
    lag_bytes: int


class ReportedPeriod(msgspec.Struct):
    """Times that can be restored."""

    start_s: int
    end_s: int
    is_open: bool


class ReportedQuery(msgspec.Struct):
    """A session that is slow, waits for a lock or holds one. `text` ends before its first literal value."""

    pid: int
    database: str
    application: str
    state: str
    seconds: int
    blocked_by: list[int]
    text: str


class Member(msgspec.Struct, kw_only=True):
    """problems: the reason for each failing check. Only the primary reports `replicas` and backups.

    revision: of its image. unarchived: the WAL segments that it keeps from its time as the primary.
    is_sync_standby: whether Patroni has recorded that role, which is a moment after PostgreSQL. Older images omit it.
    """

    alloc_id: str
    node_id: str
    node: str
    state: str
    name: str = ""
    role: str = ""
    version: int = 0
    problems: dict[str, str] = {}
    replicas: dict[str, Replica] = {}
    last_backup_s: int = 0
    restored_to_s: int = 0
    restore_warning: str = ""
    backup_revision: str = ""
    backup_warnings: list[str] = []
    periods: list[ReportedPeriod] = []
    revision: int = 0
    pending_restart: list[str] = []
    unarchived: int = 0
    can_take_over: bool = False
    is_sync_standby: bool | None = None
    failover_s: int = 0
    connections: int | None = None
    connection_limit: int | None = None
    size_bytes: int | None = None
    queries: list[ReportedQuery] = []

    @property
    def is_outdated(self) -> bool:
        """Whether it runs an image from an earlier version of nomadpy."""
        return bool(self.role) and self.revision < REVISION


def allocations(client: Client, name: str) -> list[AllocationListStub]:
    """Return the allocations that may be running, by index."""
    allocs = job_allocations(client, name)
    live = [
        alloc
        for alloc in allocs
        if alloc.task_group == TASK and alloc.client_status in ("pending", "running", "unknown")
    ]
    return sorted(live, key=lambda alloc: index_of(alloc.name))


def read(client: Client, name: str) -> list[Member]:
    """Return the members, by index."""
    # Waiting for a lost host must not age the others' reports.
    with ThreadPoolExecutor() as pool:
        return list(pool.map(lambda alloc: _member(client, alloc), allocations(client, name)))


def read_file(client: Client, alloc_id: str, name: str) -> Any:
    """Return a JSON file from a member's task directory. Raises CliError."""
    path, query = f"/v1/client/fs/cat/{alloc_id}", {"path": f"{TASK}/local/{name}"}
    with contextlib.closing(Client(client.settings, answer_s=_TIMEOUT_S)) as impatient:
        return impatient.get(path, query, doing="reading a member's status")


def read_log_tail(client: Client, alloc_id: str) -> str:
    """Return the end of a member's log, or "" if it cannot be read."""
    query = {"task": TASK, "type": "stderr", "origin": "end", "offset": 32768, "plain": True}
    with contextlib.closing(Client(client.settings, answer_s=_TIMEOUT_S)) as impatient:
        try:
            response = impatient.raw("GET", f"/v1/client/fs/logs/{alloc_id}", query=query)
        except CliError:
            return ""
    return response.body.decode(errors="replace") if response.status == 200 else ""


def primary_of(members: list[Member]) -> Member | None:
    """Return the primary. Reports are a few seconds old, so there is none while two claim the role."""
    primaries = [member for member in members if member.role == "primary"]
    return primaries[0] if len(primaries) == 1 else None


def _member(client: Client, alloc: AllocationListStub) -> Member:
    state = (alloc.task_states or {}).get(TASK, TaskState(state="pending")).state
    status = {"state": "disconnected" if alloc.client_status == "unknown" else state}
    if status["state"] == "running":
        try:
            status = read_file(client, alloc.id, "status.json")
        except CliError as error:
            code = error.code if isinstance(error, ApiError) else 0
            if code == 403:
                raise
            lacks_file = code == 404 and not error.has_code("node-not-connected")
            status = {"state": "starting" if lacks_file else "unreachable"}
    place = {"alloc_id": alloc.id, "node_id": alloc.node_id, "node": alloc.node_name}
    return msgspec.convert(status | place, Member)
