"""Send offers in rounds, rescind stale ones, and pass accepted ones to the plan applier.

The decision logic is in scheduler/offers/. Offers are not written to the log, so they end with
their stream or the leader's term. With no frameworks registered, this duty tracks no changes
and sets no timer.
"""

import asyncio
from collections.abc import Iterable

from nomadpy.feature_state.frameworks.schema import FRAMEWORK_TASKS
from nomadpy.models.allocations.terminal_status import stopping, terminal
from nomadpy.models.frameworks.framework import Framework, FrameworkKey
from nomadpy.models.frameworks.framework_api import FrameworkEvent
from nomadpy.runtime.errors import ConflictError, ProposalTimeoutError
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.scheduler.capacity.readiness import ready_for_placements
from nomadpy.scheduler.capacity.reservations import Owner, Reservations, owner_of
from nomadpy.scheduler.offers import drf
from nomadpy.scheduler.offers.job_share import Contention
from nomadpy.scheduler.offers.launch import Launch, launch_plan
from nomadpy.scheduler.offers.open_offers import Demand, OfferBook, OpenOffer
from nomadpy.server.integrations.frameworks.sessions import Sessions
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.server.workloads.evaluations.dominant_shares import Shares
from nomadpy.server.workloads.evaluations.eval_queue import EvalQueue
from nomadpy.server.workloads.scheduling.plan_applier import PlanApplier
from nomadpy.state.engine.changes import Change, ChangeSet
from nomadpy.state.schema import ALLOCS, FRAMEWORK_ROLES, FRAMEWORKS, NODES, SCHEDULING_INPUTS
from nomadpy.state.tables.plan_results import launch_refusal

PAUSE_S, LONGEST_PAUSE_S = 0.02, 5.0
"""The pause between rounds."""
PAUSE_PER_WORK = 2
"""The ratio of the pause to the preceding round, so that rounds take at most a third of the
leader's time.
"""
LOOK_S = 1.0
"""The interval for expiring filters and offers when nothing changes."""
JOBS_FIRST_S = 1.0
"""How long a round waits for evaluations, so that waiting jobs take their share before the rest is offered."""
_OFFER_EXPIRED = "the offer expired"


class Allocator(Duty):
    """Manages this leader's offers."""

    name = "offers"
    tables = SCHEDULING_INPUTS | {FRAMEWORK_TASKS.name}

    def __init__(
        self, core: Core, sessions: Sessions, applier: PlanApplier, queue: EvalQueue
    ) -> None:
        self._core = core
        self._sessions = sessions
        self._applier = applier
        self._queue = queue
        self.book = OfferBook()
        self._shares: Shares[Owner] | None = None
        self._wake = asyncio.Event()

    # -- framework calls --

    def join(self, framework: Framework) -> None:
        """Start sending offers to a framework, discarding the offers and filters of its previous stream."""
        key = (framework.namespace, framework.id)
        self.leave(key)
        self.book.demands[key] = Demand(framework)
        self._current_shares()

    def leave(self, key: FrameworkKey) -> None:
        """Reclaim a disconnected framework's offers."""
        self.book.withdraw(key)
        self.book.demands.pop(key, None)
        self._wake.set()

    def decline(self, key: FrameworkKey, offer_ids: list[str], refuse_s: float) -> None:
        """Reclaim offers, and filter their nodes."""
        self.book.decline(key, offer_ids, refuse_s, self._core.clock.monotonic())
        self._wake.set()

    def revive(self, key: FrameworkKey) -> None:
        """Offer every node to a subscribed framework again."""
        self.book.revive(key, self._core.clock.monotonic())
        self._wake.set()

    def suppress(self, key: FrameworkKey) -> None:
        """Rescind the offers of a subscribed framework, and make none until it revives."""
        self.book.demands[key].suppressed = True
        self._rescind(self.book.withdraw(key), "offers are suppressed")

    async def accept(
        self, framework: Framework, offer_ids: list[str], launches: list[Launch]
    ) -> None:
        """Launch all tasks or none. Raises ConflictError, InvalidRequestError, IndefiniteError."""
        key, snapshot = (framework.namespace, framework.id), self._applier.catch_up()
        offer = self.book.find(key, offer_ids)
        plan = launch_plan(
            framework, offer, launches, snapshot, self._applier.table, self._core.entropy
        )
        if rejection := launch_refusal(snapshot, plan):
            raise ConflictError(rejection)
        self.book.accept(offer, offer_ids)
        try:
            outcome = await self._applier.submit(plan)
        except asyncio.CancelledError:
            # The applier cancels pending results when leadership is lost. Unlike a worker, this call outlives that.
            if (task := asyncio.current_task()) is None or task.cancelling():
                raise
            raise ProposalTimeoutError(
                "leadership was lost during the launch; reconcile to find out whether it succeeded"
            ) from None
        finally:
            self.book.close([offer.id])
            self._wake.set()
        if not outcome.complete:
            message = (
                f'node "{offer.node_name}" no longer has the offered resources. Wait for the next '
                "offer"
            )
            raise ConflictError(launch_refusal(self._core.snapshot(), plan) or message)

    # -- shares -------------------------------------------------------------------------------------

    def usage(self) -> drf.Usage:
        """Return the current usage by owner and role."""
        shares = self._current_shares()
        return drf.Usage(self._core.snapshot(), shares.total(), shares.used())

    def contention(self) -> Contention | None:
        """Return the resources that scheduling must leave to frameworks, or None if no framework
        wants offers.
        """
        frameworks = self.book.contenders(self._core.clock.monotonic()) if self.book.demands else []
        if not frameworks:
            return None
        shares = self._current_shares()
        return Contention(frameworks, shares.total(), shares.used())

    def _current_shares(self) -> Shares[Owner]:
        if self._shares is None:
            self._shares = Shares(owner_of)
            self._shares.restore(self._core.snapshot())
        return self._shares

    # -- the duty -----------------------------------------------------------------------------------

    def stop(self) -> None:
        """Drop all offers."""
        self.book = OfferBook()
        self._shares = None

    def changed(self, changes: ChangeSet) -> None:
        """Keep the shares current, and rescind offers that an entry has made impossible."""
        if self._shares is None:
            return
        self._shares.note(changes)
        if self.book.demands:
            touched = {
                node: None
                for change in changes.changes
                for node in self._follow(change, changes.index)
            }
            if touched:
                self._wake.set()
            offered = [node_id for node_id in touched if node_id in self.book.by_node]
            capacities = self._free_capacities(offered) if offered else {}
            for node_id in offered:
                self._rescind(
                    self.book.fit(node_id, capacities.get(node_id)),
                    "the resources are no longer available",
                )
        if not len(self._core.snapshot().rows(FRAMEWORKS)):
            self._shares = None

    def _follow(self, change: Change, index: int) -> Iterable[str]:
        """Process one change, and return the nodes whose free capacity may have changed."""
        before, after = change.before, change.after
        if change.table == ALLOCS.name:
            if (
                before is not None
                and after is not None
                and stopping(after)
                and not terminal(before)
            ):
                # Its resources are offered from now on, so blocked jobs must not wait for it to exit.
                self._queue.room_on(after.node_id, index)
            return [(after or before).node_id]
        if change.table == NODES.name:
            return [change.key]
        if change.table == FRAMEWORK_ROLES.name:
            return list(self.book.by_node)
        if change.table == FRAMEWORK_TASKS.name and before is None:
            # Its allocation counts from now on, and must not count a second time as an offer.
            self.book.close([after.offer_id])
        elif change.table == FRAMEWORKS.name and change.key in self.book.demands:
            self._rescind(self.book.withdraw(change.key), "the framework's settings have changed")
            if after is None:
                self.leave(change.key)
            else:
                self.book.demands[change.key].framework = after
        return []

    async def run(self) -> None:
        """Run an offer round after each change, until canceled."""
        clock = self._core.clock
        while True:
            await wait_at_most(self._wake, LOOK_S if self.book.demands else None)
            deadline_s = clock.monotonic() + JOBS_FIRST_S
            while self._queue.broker.busy() and clock.monotonic() < deadline_s:  # noqa: ASYNC110 - the broker is pure
                await asyncio.sleep(PAUSE_S)
            self._wake.clear()
            started_s = clock.monotonic()
            with self.rounds.one(clock):
                self._round(started_s)
            await asyncio.sleep(
                min(LONGEST_PAUSE_S, max(PAUSE_S, PAUSE_PER_WORK * (clock.monotonic() - started_s)))
            )

    def _round(self, now_s: float) -> None:
        self._rescind(self.book.expire(now_s), _OFFER_EXPIRED)
        if all(demand.suppressed for demand in self.book.demands.values()):
            return
        capacities = self._free_capacities(node.id for node in self._core.snapshot().nodes())
        offers, displaced = self.book.make(
            list(capacities.values()), self.usage(), now_s, self._core.entropy.uuid
        )
        self._rescind(displaced, _OFFER_EXPIRED)
        for offer in offers:
            self._sessions.send_event(offer.owner, FrameworkEvent(type="OFFER", offer=offer.offer))

    def _free_capacities(self, node_ids: Iterable[str]) -> dict[str, drf.Room]:
        """Return the free resources on the nodes that accept new allocations."""
        reservations, table = Reservations(self._applier.catch_up()), self._applier.table
        capacities = {}
        for node_id in node_ids:
            row = table.row(node_id)
            if row is not None and ready_for_placements(row.node):
                capacity = capacities[node_id] = drf.Room(row.node, drf.free_of(row))
                if node_id in reservations.by_node:
                    capacity.reserved = reservations.unused(node_id, table.allocs(node_id))
        return capacities

    def _rescind(self, offers: list[OpenOffer], reason: str) -> None:
        for offer in offers:
            self._sessions.send_event(
                offer.owner, FrameworkEvent(type="RESCIND", offer_id=offer.offer.id, message=reason)
            )
            self._wake.set()
