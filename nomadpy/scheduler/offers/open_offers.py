"""Track open offers and each subscribed framework's demand. Pure: time is passed in as monotonic seconds.

Offers never overlap, but they do not lock resources against jobs; an offer that no longer fits is rescinded.

Each round has two passes. The first divides resources fairly, skipping nodes that a framework recently declined and
frameworks with overdue offers. The second offers the remainder to those frameworks in turn. Otherwise, idle
frameworks, which always have the lowest share, would pass resources among themselves and starve the busy ones.
"""

from collections.abc import Callable, Iterable, Iterator

import msgspec

from nomadpy.models.frameworks.framework import ZERO, Framework, FrameworkKey, Size
from nomadpy.models.frameworks.framework_api import Offer
from nomadpy.models.nodes.node import Node
from nomadpy.runtime.errors import ConflictError, InvalidRequestError
from nomadpy.scheduler.offers import drf

OFFER_TIMEOUT_S = 10.0
"""After this long, an offer is overdue and goes to any other framework that wants it.

If none does, it stays open, because a framework that lags this far behind its stream would otherwise never see an
open offer.
"""
OFFER_LIFE_S = 120.0
SECOND_PASS_S = 60.0
"""For this long after declining a node, a framework is offered it only if no other framework wants it."""


class _Filter(msgspec.Struct):
    """Resources declined on one node.

    They are not offered before `until_s`, and only in the second pass before `last_until_s`.
    """

    size: Size
    until_s: float
    last_until_s: float


class Demand(msgspec.Struct):
    """A subscribed framework.

    stalled: an offer became overdue, and the framework has not responded to any since. turn_s: the time of its last
    offer. revived: it cleared its filters and has not launched anything since.
    """

    framework: Framework
    suppressed: bool = False
    stalled: bool = False
    revived: bool = False
    turn_s: float = 0.0
    filters: dict[str, _Filter] = {}

    def claimant(self, now_s: float, *, first_pass: bool) -> drf.Claimant:
        """Return the framework's demand for one pass."""
        framework = self.framework
        return drf.Claimant(
            owner=(framework.namespace, framework.id),
            role=framework.role,
            unit=framework.task_size,
            weight=framework.weight,
            node_pool=framework.node_pool,
            refused={
                node_id: node_filter.size
                for node_id, node_filter in self.filters.items()
                if now_s < (node_filter.last_until_s if first_pass else node_filter.until_s)
            },
        )


class OpenOffer(msgspec.Struct):
    """An outstanding offer. If `accepted` is set, its plan is in progress, so it cannot be reused or rescinded."""

    offer: Offer
    owner: FrameworkKey
    role: str
    made_s: float
    accepted: bool = False

    def unanswered_for(self, limit_s: float, now_s: float) -> bool:
        """Whether the offer has gone unanswered for `limit_s`."""
        return not self.accepted and now_s - self.made_s >= limit_s


class OfferBook:
    """All offers made during one leadership term.

    Methods that rescind offers return them so that the caller can notify their owners.
    """

    def __init__(self) -> None:
        self.demands: dict[FrameworkKey, Demand] = {}
        self.open: dict[str, OpenOffer] = {}
        self.by_node: dict[str, dict[str, OpenOffer]] = {}

    def contenders(self, now_s: float) -> list[drf.Claimant]:
        """The claimants of the first pass; jobs compete with these only."""
        active = [demand for demand in self._round_robin() if not demand.stalled]
        return [demand.claimant(now_s, first_pass=True) for demand in active]

    def make(
        self, rooms: list[drf.Room], usage: drf.Usage, now_s: float, new_id: Callable[[], str]
    ) -> tuple[list[OpenOffer], list[OpenOffer]]:
        """Offer the free resources. Returns the new offers, and the overdue ones that they displaced.

        Open offers count toward their owners' shares.
        """
        overdue: list[tuple[drf.Room, OpenOffer]] = []
        offered: dict[FrameworkKey, Size] = {}
        for room in rooms:
            for open_offer in self.by_node.get(room.node.id, {}).values():
                if open_offer.unanswered_for(OFFER_TIMEOUT_S, now_s):
                    overdue.append((room, open_offer))
                else:
                    room.take(open_offer.role, open_offer.offer.resources)
                    offered[open_offer.owner] = offered.get(open_offer.owner, ZERO).plus(
                        open_offer.offer.resources
                    )
        for owner, size in offered.items():
            usage.add(owner, size)
        turns = self._round_robin()
        grants = list(drf.fill(self.contenders(now_s), _not_full(rooms), usage).items())
        grants += _second_pass(
            [demand for demand in turns if demand.filters and not demand.stalled],
            rooms,
            usage,
            now_s,
        )
        displaced = self.close(
            [open_offer.offer.id for room, open_offer in overdue if not _keep(room, open_offer)]
        )
        grants += _second_pass([demand for demand in turns if demand.stalled], rooms, usage, now_s)
        nodes = {room.node.id: room.node for room in rooms}
        new_offers = []
        for (owner, node_id), size in grants:
            demand = self.demands[owner]
            demand.turn_s = now_s
            offer = _offer(new_id(), nodes[node_id], size, demand.framework.task_size)
            open_offer = OpenOffer(offer, owner, demand.framework.role, now_s)
            self.open[offer.id] = self.by_node.setdefault(node_id, {})[offer.id] = open_offer
            new_offers.append(open_offer)
        return new_offers, displaced

    def find(self, owner: FrameworkKey, offer_ids: list[str]) -> Offer:
        """Merge offers for one node under the first ID. Raises ConflictError, InvalidRequestError."""
        owned = self._owned_offers(owner, offer_ids)
        for offer_id in offer_ids:
            if offer_id not in owned:
                raise ConflictError(
                    f'offer "{offer_id[:36]}" is no longer valid: it was used, declined, '
                    "rescinded, or sent on an earlier stream. Wait for the next offer"
                )
        if len({open_offer.offer.node_id for open_offer in owned.values()}) != 1:
            raise InvalidRequestError(
                "OfferIDs must list one or more offers, all for the same node"
            )
        total = ZERO
        for open_offer in owned.values():
            total = total.plus(open_offer.offer.resources)
        return msgspec.structs.replace(owned[offer_ids[0]].offer, resources=total)

    def accept(self, merged: Offer, offer_ids: list[str]) -> None:
        """Withhold the result of `find` from other offers until it is closed."""
        self.close(offer_id for offer_id in offer_ids if offer_id != merged.id)
        kept = self.open[merged.id]
        kept.offer, kept.accepted = merged, True
        demand = self.demands[kept.owner]
        demand.stalled = demand.revived = False
        demand.filters.pop(merged.node_id, None)

    def decline(
        self, owner: FrameworkKey, offer_ids: list[str], refuse_s: float, now_s: float
    ) -> None:
        """Close declined offers and filter their nodes. Offers that are not open are ignored."""
        for open_offer in self.close(self._owned_offers(owner, offer_ids)):
            demand = self.demands[owner]
            demand.stalled = False
            # Without a task size the offer may have been too small, so a larger one passes the filter.
            size = drf.EVERYTHING if open_offer.offer.slots else open_offer.offer.resources
            last_until_s = now_s + max(refuse_s, SECOND_PASS_S)
            demand.filters[open_offer.offer.node_id] = _Filter(size, now_s + refuse_s, last_until_s)

    def revive(self, owner: FrameworkKey, now_s: float) -> None:
        """Clear a framework's suppression and filters."""
        demand = self.demands[owner]
        demand.suppressed = False
        if demand.filters and not demand.revived:
            demand.filters, demand.revived = {}, True
        # A framework that revives after every decline stays in the second pass, or it would starve the others.
        for node_filter in demand.filters.values():
            node_filter.until_s, node_filter.last_until_s = (
                now_s,
                min(node_filter.last_until_s, now_s + SECOND_PASS_S),
            )

    def withdraw(self, owner: FrameworkKey) -> list[OpenOffer]:
        """Withdraw the offers of one framework."""
        return self.close(self._owned_offers(owner, self.open))

    def expire(self, now_s: float) -> list[OpenOffer]:
        """Mark frameworks with overdue offers, rescind expired offers, and drop expired filters."""
        overdue = [
            open_offer
            for open_offer in self.open.values()
            if open_offer.unanswered_for(OFFER_TIMEOUT_S, now_s)
        ]
        for open_offer in overdue:
            self.demands[open_offer.owner].stalled = True
        for demand in self.demands.values():
            demand.filters = {
                key: node_filter
                for key, node_filter in demand.filters.items()
                if now_s < node_filter.last_until_s
            }
        return self.close(
            open_offer.offer.id
            for open_offer in overdue
            if open_offer.unanswered_for(OFFER_LIFE_S, now_s)
        )

    def fit(self, node_id: str, room: drf.Room | None) -> list[OpenOffer]:
        """Withdraw a node's offers that no longer fit, keeping the oldest. `room` is None if the node accepts no work."""
        offers = self.by_node.get(node_id, {})
        unusable = [
            key
            for key, open_offer in offers.items()
            if not _keep(room, open_offer) and not open_offer.accepted
        ]
        return self.close(unusable)

    def close(self, offer_ids: Iterable[str]) -> list[OpenOffer]:
        """Remove offers, ignoring those that are not open."""
        closed = [self.open.pop(offer_id) for offer_id in offer_ids if offer_id in self.open]
        for open_offer in closed:
            node_offers = self.by_node[open_offer.offer.node_id]
            del node_offers[open_offer.offer.id]
            if not node_offers:
                del self.by_node[open_offer.offer.node_id]
        return closed

    def _owned_offers(self, owner: FrameworkKey, offer_ids: Iterable[str]) -> dict[str, OpenOffer]:
        offers = (self.open.get(offer_id) for offer_id in offer_ids)
        return {
            open_offer.offer.id: open_offer
            for open_offer in offers
            if open_offer and open_offer.owner == owner and not open_offer.accepted
        }

    def _round_robin(self) -> list[Demand]:
        active = (demand for demand in self.demands.values() if not demand.suppressed)
        return sorted(active, key=lambda demand: demand.turn_s)


def _keep(room: drf.Room | None, open_offer: OpenOffer) -> bool:
    """Subtract an offer from the node's free resources, if it fits."""
    if room is None or not room.open_to(open_offer.role).covers(open_offer.offer.resources):
        return False
    room.take(open_offer.role, open_offer.offer.resources)
    return True


def _second_pass(
    demands: list[Demand], rooms: list[drf.Room], usage: drf.Usage, now_s: float
) -> Iterator[tuple[tuple[FrameworkKey, str], Size]]:
    """Give each framework in turn as much of the remainder as it wants."""
    for demand in demands:
        if rooms := _not_full(rooms):
            yield from drf.fill([demand.claimant(now_s, first_pass=False)], rooms, usage).items()


def _not_full(rooms: list[drf.Room]) -> list[drf.Room]:
    return [room for room in rooms if room.free.covers(drf.SMALLEST_OFFER)]


def _offer(offer_id: str, node: Node, size: Size, unit: Size | None) -> Offer:
    return Offer(
        id=offer_id,
        node_id=node.id,
        resources=size,
        slots=0 if unit is None else drf.units_in(size, unit),
        node_name=node.name,
        datacenter=node.datacenter,
        node_class=node.node_class,
        drivers=sorted(name for name, driver in (node.drivers or {}).items() if driver.healthy),
        attributes=node.attributes or {},
        meta=node.meta or {},
    )
