"""Replicate shared objects from the authoritative region to the leader of each other region.

One blocking query returns all tables from the same snapshot, so a token never arrives before
its role and a leader change loses nothing. A failed query changes nothing.
"""

import asyncio
import contextlib

from nomadpy.feature_state.regions import SHARED_TABLES
from nomadpy.models.calls import Read
from nomadpy.models.cluster.regions import RowKey, Shared
from nomadpy.models.envelope import QueryOptions
from nomadpy.rpc.acl_guard import Guard
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import regions
from nomadpy.runtime import logs
from nomadpy.runtime.errors import DefiniteError, NoLeaderError, NomadError, PermissionDeniedError
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.kernel.leader.duty_activity import counted
from nomadpy.server.kernel.long_work import RunBlocking
from nomadpy.server.kernel.reads.query import Found
from nomadpy.server.organizations.regions.forwarding import not_authoritative
from nomadpy.server.organizations.regions.peers import Peers
from nomadpy.server.organizations.regions.replication_plan import compare, entries, shared_rows
from nomadpy.state.engine.snapshot import Snapshot

log = logs.get(__name__)

WAIT_S = 30
PAUSE_S = 0.2
RETRY_S = 1.0
CATCH_UP_S = 3.0
NAMED_ROWS = 20


class SharedSource:
    """The handler of Region.Shared."""

    def __init__(self, services: Services, guard: Guard) -> None:
        self._settings = services.core.settings
        self._queries = services.queries
        self._guard = guard
        services.router.register(regions.SHARED, self.shared)

    async def shared(self, _: CallContext, request: Read) -> Shared:
        """All shared rows, with the secrets of global tokens and auth methods."""
        if self._settings.replicates_from:
            raise not_authoritative(self._settings)
        await self._guard.require(request.options.token, "management")
        result = await self._queries.find(
            request.options,
            [("table", name) for name in SHARED_TABLES],
            lambda state: Found(index=state.table_index(*SHARED_TABLES), value=state),
        )
        # The token may have been revoked during the wait.
        await self._guard.require(request.options.token, "management")
        snapshot: Snapshot = result.value
        cluster = snapshot.cluster_metadata()
        if cluster is None:
            raise NoLeaderError
        return Shared(
            cluster_id=cluster.cluster_id,
            index=result.index,
            access_control=self._settings.acl_enabled,
            rows=shared_rows(snapshot),
        )


class Replication(Duty):
    """Keeps a non-authoritative region's replicas up to date."""

    name = "region-replication"
    is_external = True

    def __init__(self, services: Services, peers: Peers, run_blocking: RunBlocking) -> None:
        self._core = services.core
        self._peers = peers
        self._run_blocking = run_blocking
        self._index = 0  # of the authoritative region's log
        self._advanced = asyncio.Event()
        self._errors: dict[str, str] = {}

    def stats(self) -> dict[str, str]:
        """Return statistics for `agent-info`. Only the leader has them."""
        return {"replicated_index": str(self._index), **self._errors} if self._errors else {}

    def stop(self) -> None:
        """Make the next leadership term start with a non-blocking query."""
        self._index = 0
        self._errors.clear()

    async def run(self) -> None:
        """Replicate until canceled."""
        while True:
            failure = ""
            try:
                await self._round()
            except PermissionDeniedError:
                failure = (
                    "acl.replication_token is not a management token in the authoritative region"
                )
            except NomadError as error:
                failure = error.message
            self._report("replication_error", failure, "replication failed")
            await asyncio.sleep(RETRY_S if failure else PAUSE_S)

    async def catch_up(self, index: int) -> None:
        """Wait briefly for a write in the authoritative region to be replicated here."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(CATCH_UP_S):
                while self._index < index:
                    self._advanced.clear()
                    await self._advanced.wait()

    @counted
    async def _round(self) -> None:
        core = self._core
        shared = await self._fetch()
        if core.settings.acl_enabled and not shared.access_control:
            raise DefiniteError(
                "ACLs are enabled in this region but not in the authoritative region; enable "
                "them there"
            )
        # Entries of an earlier leader, or of a round that timed out, must be part of the comparison.
        await core.raft.wait_applied(await core.raft.read_index(), timeout_s=WAIT_S)
        difference = await self._run_blocking(
            compare, core.snapshot(), shared, core.settings.region, core.clock.now_ns()
        )
        for command in entries(difference, shared.cluster_id):
            await core.propose(command)
        self._index = shared.index
        self._advanced.set()
        self._report(
            "conflicts",
            _format_keys(difference.conflicts),
            "cannot replicate objects that conflict with local ones; delete them in this region "
            "or update them to match",
        )
        self._report(
            "deleted_but_in_use",
            _format_keys(difference.kept),
            "keeping objects that were deleted in the authoritative region because this region "
            "still uses them",
        )

    async def _fetch(self) -> Shared:
        settings = self._core.settings
        options = QueryOptions(
            token=settings.replication_token,
            min_index=0 if self._errors.get("replication_error") else self._index,
            wait_ns=WAIT_S * 1_000_000_000,
        )
        return await self._peers.call(
            settings.replicates_from,
            regions.SHARED,
            Read(options=options),
            timeout_s=2 * WAIT_S,
            repeat=True,
        )

    def _report(self, name: str, text: str, message: str) -> None:
        if text and text != self._errors.get(name):
            log.warning(message, source=self._core.settings.replicates_from, detail=text)
        self._errors[name] = text


def _format_keys(keys: list[RowKey]) -> str:
    suffix = f" and {len(keys) - NAMED_ROWS} more" if len(keys) > NAMED_ROWS else ""
    return ", ".join("/".join(key) for key in keys[:NAMED_ROWS]) + suffix
