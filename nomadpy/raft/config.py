"""Raft settings, peers, and the state machine interface."""

from collections.abc import Callable, Iterator
from typing import Protocol, runtime_checkable

import msgspec

from nomadpy.raft.messages import MAX_FRAME_BYTES


class PeerSpec(msgspec.Struct, frozen=True):
    """A member of the Raft configuration. `id` is never reused, even after a data wipe, and `address` is its RPC host:port."""

    id: str
    name: str
    address: str


class RaftConfig(msgspec.Struct, kw_only=True, frozen=True):
    """One server's Raft settings. Times are in seconds, and sizes are in bytes.

    - snapshot_entries, snapshot_bytes: how much is applied between snapshots.
    - snapshot_step_bytes: each multiple of this in the last snapshot's size adds another `snapshot_entries`, which keeps the
      snapshot cost per entry constant.
    - trailing_entries, trailing_bytes: how much log is kept after a snapshot, so that a slightly lagging follower does not need
      one. The only server of a cluster keeps none in memory.
    - segment_bytes: the size of a log file, which stays on disk until every snapshot covers all of its entries.
    - fsync: turn it off only for tests and dev servers, because a power loss then drops acknowledged writes.
    - formats: the lowest and highest log formats that the state machine reads.
    - machine: tells this server from a copy of its disk; see models/cluster/machines.py.
    """

    server_id: str
    name: str
    address: str
    data_dir: str
    region: str = "global"
    formats: tuple[int, int] = (1, 1)
    machine: str = ""
    election_min_s: float = 1.0
    election_max_s: float = 2.0
    heartbeat_s: float = 0.1
    snapshot_entries: int = 8192
    snapshot_bytes: int = 128 << 20
    snapshot_step_bytes: int = 32 << 20
    trailing_entries: int = 10240
    trailing_bytes: int = 64 << 20
    fsync: bool = True
    segment_bytes: int = 16 << 20
    max_command_bytes: int = 4 << 20
    max_batch: int = 2000
    max_batch_bytes: int = 4 << 20
    max_pending: int = 16384
    append_bytes: int = 1 << 20
    window_bytes: int = 16 << 20
    snapshot_chunk_bytes: int = 512 << 10

    @property
    def peer(self) -> PeerSpec:
        """This server's entry in the Raft configuration."""
        return PeerSpec(self.server_id, self.name, self.address)

    def check(self) -> None:
        """Raise ValueError when the settings contradict each other."""
        if not 0 < 3 * self.heartbeat_s < self.election_min_s < self.election_max_s:
            raise ValueError(
                "raft: an election timeout must be more than three heartbeats, and its minimum below its maximum; "
                f"heartbeat_s={self.heartbeat_s} election_min_s={self.election_min_s} "
                f"election_max_s={self.election_max_s}"
            )
        if self.append_bytes + self.max_command_bytes > MAX_FRAME_BYTES // 2:
            raise ValueError(
                f"raft: append_bytes and max_command_bytes together must stay below {MAX_FRAME_BYTES // 2}"
            )
        if min(self.snapshot_entries, self.trailing_entries, self.max_batch, self.max_pending) < 1:
            raise ValueError("raft: limits must be at least 1")


class StateMachine(Protocol):
    """The state machine that the log is applied to. It is called only on the event loop."""

    def apply(self, index: int, data: bytes) -> object:
        """Apply one command deterministically. Command errors are returned, not raised.

        LogFormatError and the exceptions in errors.LOCAL_FAILURES stop the server.
        """
        ...

    def snapshot(self) -> Callable[[], Iterator[bytes]]:
        """Capture the present state in O(1); the iterator of chunks is consumed in a thread."""
        ...

    def restore(self, chunks: Iterator[bytes]) -> None:
        """Replace the state with a snapshot. An exception stops the server."""
        ...


@runtime_checkable
class PreparesRestore(Protocol):
    """A state machine whose snapshots take too long to decode on the event loop."""

    def prepare_restore(self, chunks: Iterator[bytes]) -> Callable[[], None]:
        """Decode a snapshot without changing the state. Runs in a thread while no entries are applied.

        Returns a function that installs the snapshot, which might never be called. An exception stops the server.
        """
        ...
