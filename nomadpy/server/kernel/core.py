"""Shared access to the replicated log and the state, for endpoints and leader duties.

`propose` is the only way to change the state; `snapshot` is the state that decisions are based on.
"""

import asyncio
from collections.abc import Callable
from typing import Protocol

from nomadpy.fsm import formats
from nomadpy.fsm.codec import EntryCodec, compress, serialize
from nomadpy.fsm.commands import Applied, Command, Entry, LogFormatSet, PlanResults
from nomadpy.fsm.conditions import CONDITIONS_FORMAT, Condition
from nomadpy.models.access.root_key import RootKey
from nomadpy.raft.config import PeerSpec
from nomadpy.runtime import logs
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import LogFormatError, NoLeaderError, NomadError, NotLeaderError
from nomadpy.runtime.metrics import Registry
from nomadpy.server.kernel.extensions import Extensions
from nomadpy.server.kernel.settings import ServerSettings
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.store import StateStore

log = logs.get(__name__)

THREAD_BYTES = 1 << 20
"""Larger commands, such as jobs with big templates, are compressed off the event loop."""
PROPOSE_TIMEOUT_S = 10.0


class Peer(Protocol):
    """A server as Raft identifies it."""

    @property
    def id(self) -> str: ...
    @property
    def name(self) -> str: ...
    @property
    def address(self) -> str: ...


class Replication(Protocol):
    """The subset of raft.RaftNode that the server uses."""

    @property
    def initialized(self) -> bool: ...
    @property
    def is_leader(self) -> bool: ...
    @property
    def leader(self) -> Peer | None: ...
    @property
    def term(self) -> int: ...
    @property
    def applied_index(self) -> int: ...
    @property
    def is_replaying(self) -> bool: ...

    @property
    def commit_index(self) -> int: ...
    @property
    def last_index(self) -> int: ...
    @property
    def last_contact_s(self) -> float: ...
    async def propose(self, data: bytes, *, timeout_s: float = 10) -> tuple[int, object]: ...
    async def read_index(self, *, timeout_s: float = 5) -> int: ...
    async def wait_applied(self, index: int, *, timeout_s: float) -> None: ...
    def on_leadership(self, listener: Callable[[bool, int], None]) -> None: ...
    def stats(self) -> dict[str, str]: ...
    def peers(self) -> list[tuple[PeerSpec, bool]]: ...
    @property
    def removed(self) -> tuple[str, ...]: ...
    @property
    def configuration_index(self) -> int: ...
    def progress(self, server_id: str) -> tuple[int, float] | None: ...
    async def add_server(self, peer: PeerSpec, *, timeout_s: float = 10) -> None: ...
    async def add_learner(self, peer: PeerSpec, *, timeout_s: float = 10) -> None: ...
    async def remove_server(
        self, server_id: str, *, final: bool = True, timeout_s: float = 10
    ) -> None: ...
    async def transfer_leadership(self, to: str | None, *, timeout_s: float = 10) -> None: ...
    async def raise_log(self, index: int, *, timeout_s: float = 600) -> None: ...
    def require_format(self, version: int) -> None: ...


class Core:
    """One server's access to the replicated state."""

    def __init__(
        self,
        settings: ServerSettings,
        store: StateStore,
        raft: Replication,
        *,
        clock: Clock,
        entropy: Entropy,
        metrics: Registry | None = None,
        codec: EntryCodec | None = None,
    ) -> None:
        """Sharing the state machine's `codec` lets it skip decoding commands proposed here."""
        self.settings = settings
        self.store = store
        self.raft = raft
        self.clock = clock
        self.entropy = entropy
        self.metrics = metrics or Registry(clock)
        self.extensions = Extensions()
        self._commits = self.metrics.meter(("nomad.raft.apply",), "nomad.raft.commitTime")
        # Set by log_format.py, which knows the other servers.
        self.common_format: Callable[[], int] = lambda: settings.log_formats[1]
        self.oldest_format = min(formats.PREVIOUS, settings.log_formats[1])
        """The oldest format in which this server can lead."""
        self.kept_authority: RootKey | None = None
        """The CA from this server's previous run. It signs the server's own certificate until the
        state is available.
        """
        self._codec = codec or EntryCodec(store.schema)

    def snapshot(self) -> Snapshot:
        """Return the current locally applied state."""
        return self.store.snapshot()

    def log_format(self) -> int:
        """The format of the log; in a cluster that has just been formed, the one it is about to get."""
        snapshot = self.snapshot()
        return (
            self.common_format() if snapshot.cluster_metadata() is None else snapshot.log_format()
        )

    async def propose(
        self,
        command: Command,
        *,
        request_id: str = "",
        condition: Condition | None = None,
        timeout_s: float = PROPOSE_TIMEOUT_S,
    ) -> Applied:
        """Write one command to the log and return the result of applying it.

        A command whose `request_id` was already applied returns the original result and changes
        nothing. Commands without an ID are not deduplicated. Raises the state machine's
        NomadError, NotLeaderError (definite), ProposalTimeoutError (indefinite), or
        LogFormatError (definite) until the upgrade that introduced the command is finalized.
        """
        if not isinstance(command, LogFormatSet):
            self._require_format(type(command))
        if condition is not None:
            formats.require_format("the cas parameter", CONDITIONS_FORMAT, self.log_format())
        entry = Entry(
            request_id=request_id,
            now_ns=self.clock.now_ns(),
            command=command,
            condition=condition,
        )
        started_s = self._commits.begin()
        try:
            data = await self._encoded(entry)
            index, result = await self.raft.propose(data, timeout_s=timeout_s)
        finally:
            self._commits.end(started_s)
        if isinstance(result, NomadError):
            raise result
        if isinstance(result, Applied):
            return result
        return Applied(index=index, value=result)

    def _require_format(self, kind: type[Command]) -> None:
        needed, present = formats.format_of(kind), self.log_format()
        if present < self.oldest_format:
            raise NoLeaderError(
                f"the leader has not migrated the log from format {present} yet; see its log"
            )
        if needed > present:
            raise LogFormatError(formats.needs_finalization("this request", needed, present))

    async def _encoded(self, entry: Entry) -> bytes:
        if isinstance(entry.command, PlanResults):
            return self._codec.encode(entry)
        data = serialize(entry)
        if len(data) > THREAD_BYTES:
            return await asyncio.to_thread(compress, data)
        return compress(data)

    def require_leader(self) -> None:
        """Raise NotLeaderError, before any side effect, unless this server is the leader."""
        if not self.raft.is_leader:
            leader = self.raft.leader
            raise NotLeaderError(
                "this server is not the leader", leader_address=leader.address if leader else ""
            )
