"""The base class for leader duties. duties.py runs them."""

import functools
from collections.abc import Collection

from nomadpy.server.kernel.leader.duty_activity import Rounds
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.state.engine.snapshot import Snapshot


class Duty:
    """Work that only the leader does.

    When a term begins, `restore` is called and `run` is started. `changed` is then called for
    applied entries. When the term ends, `run` is canceled and `stop` is called.
    """

    name: str
    """The name of the duty's task."""
    tables: Collection[str] | None = None
    """The tables that `changed` follows, so that other entries skip it. None follows every entry."""
    is_external = False
    """Whether it acts outside the cluster. Such a duty does not run in a rehearsal, or during `cluster restore`."""
    waits_for_restore = False
    """Whether it must not run while `cluster restore` holds the jobs."""

    @functools.cached_property
    def rounds(self) -> Rounds:
        """The duty's latest activity."""
        return Rounds()

    def restore(self, snapshot: Snapshot) -> None:
        """Resume the work that the previous leader left unfinished."""

    def changed(self, changes: ChangeSet) -> None:
        """Handle one log entry. Must return immediately, because it blocks the next entry."""

    async def run(self) -> None:
        """Work until canceled; a duty that has nothing left to do may return."""
        raise NotImplementedError

    def stop(self) -> None:
        """Discard leader-only state."""
