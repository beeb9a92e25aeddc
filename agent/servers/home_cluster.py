"""Track which cluster this node's allocations belong to.

Replacement servers at the old addresses know nothing about the node until a snapshot is restored, and would stop
all its tasks. To prevent that, the client sends its cluster ID, and servers of a different cluster reject it.
"""

import contextlib
import sqlite3
from pathlib import Path

import msgspec

from nomadpy.agent.state.local_database import DamagedError, opened
from nomadpy.agent.state.local_state import LocalState
from nomadpy.runtime import logs
from nomadpy.runtime.files.presence import exists

log = logs.get(__name__)


def stored_cluster_id(state_dir: Path) -> str | None:
    """Read the cluster ID of a client, even while it runs. Returns None without a database, and "" if the ID is unknown."""
    file = state_dir / "client.db"
    if not exists(file):
        return None
    try:
        with contextlib.closing(sqlite3.connect(f"{file.as_uri()}?mode=ro", uri=True)) as database:
            row = database.execute("SELECT value FROM facts WHERE name = 'cluster_id'").fetchone()
        return msgspec.msgpack.decode(opened(row[0], "fact", "cluster_id"), type=str) if row else ""
    except sqlite3.Error, DamagedError:
        return ""


class HomeCluster:
    """The cluster ID last reported by the servers, persisted in local state."""

    def __init__(self, state: LocalState) -> None:
        self._state = state
        self.id = ""
        """Empty until a server reports it."""

    async def load(self) -> None:
        """Load the cluster ID stored by the previous agent process."""
        self.id = await self._state.cluster_id()

    async def hear(self, cluster_id: str) -> None:
        """Record the cluster ID from a server that knows this node. Raises OSError if it cannot be stored."""
        if cluster_id in ("", self.id):
            return
        await self._state.put_cluster_id(cluster_id)
        if self.id:
            log.warning("node now belongs to a different cluster", was=self.id, is_now=cluster_id)
        self.id = cluster_id
