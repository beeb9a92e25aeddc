"""Track open offers and each subscribed framework's demand. Pure: time is passed in as monotonic seconds.

Offers never overlap, but they do not lock resources against jobs; an offer that no longer fits is rescinded.

Each round has two passes. The first divides resources fairly, skipping nodes that a framework recently declined and
frameworks with overdue offers. The second offers the remainder to those frameworks in turn. Otherwise, idle
frameworks, which always have the lowest share, would pass resources among themselves and starve the busy ones.
"""

from __future__ import annotations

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
        """What it wants in one pass."""
        framework = self.framework
        return drf.Claimant(
            owner=(framework.namespace, framework.id),
            role=framework.role,
            unit=framework.task_size,
            weight=framework.weight,
            node_pool=framework.node_pool,
            refused={
                node_id: one.size
                for node_id, one in self.filters.items()
                if now_s < (one.last_until_s if first_pass else one.until_s)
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
        """Whether it has waited so long."""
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
        wanting = [one for one in self._in_turn() if not one.stalled]
        return [one.claimant(now_s, first_pass=True) for one in wanting]

    def make(
        self, rooms: list[drf.Room], usage: drf.Usage, now_s: float, new_id: Callable[[], str]
    ) -> tuple[list[OpenOffer], list[OpenOffer]]:
        """Offer what is free. Returns the new offers, and the overdue ones that were withdrawn for them.

        Open offers count for their owners' shares.
        """
        overdue: list[tuple[drf.Room, OpenOffer]] = []
        offered: dict[FrameworkKey, Size] = {}
        for room in rooms:
            for one in self.by_node.get(room.node.id, {}).values():
                if one.unanswered_for(OFFER_TIMEOUT_S, now_s):
                    overdue.append((room, one))
                else:
                    room.take(one.role, one.offer.resources)
                    offered[one.owner] = offered.get(one.owner, ZERO).plus(one.offer.resources)
        for owner, size in offered.items():
            usage.add(owner, size)
        turns = self._in_turn()
        grants = list(drf.fill(self.contenders(now_s), _not_full(rooms), usage).items())
        grants += _second_pass(
            [one for one in turns if one.filters and not one.stalled], rooms, usage, now_s
        )
        displaced = self.close([one.offer.id for room, one in overdue if not _keep(room, one)])
        grants += _second_pass([one for one in turns if one.stalled], rooms, usage, now_s)
        nodes = {room.node.id: room.node for room in rooms}
        made = []
        for (owner, node_id), size in grants:
            demand = self.demands[owner]
            demand.turn_s = now_s
            offer = _offer(new_id(), nodes[node_id], size, demand.framework.task_size)
            one = OpenOffer(offer, owner, demand.framework.role, now_s)
            self.open[offer.id] = self.by_node.setdefault(node_id, {})[offer.id] = one
            made.append(one)
        return made, displaced

    def find(self, owner: FrameworkKey, offer_ids: list[str]) -> Offer:
        """Return offers of one node as one, under the first id. Raises ConflictError, InvalidRequestError."""
        found = self._own(owner, offer_ids)
        for offer_id in offer_ids:
            if offer_id not in found:
                raise ConflictError(
                    f'offer "{offer_id[:36]}" is no longer valid: it was used, declined, '
                    "rescinded, or sent on an earlier stream. Wait for the next offer"
                )
        if len({one.offer.node_id for one in found.values()}) != 1:
            raise InvalidRequestError(
                "OfferIDs must list one or more offers, all for the same node"
            )
        total = ZERO
        for one in found.values():
            total = total.plus(one.offer.resources)
        return msgspec.structs.replace(found[offer_ids[0]].offer, resources=total)

    def accept(self, merged: Offer, offer_ids: list[str]) -> None:
        """Keep what `find` returned out of other offers, until it is closed."""
        self.close(one for one in offer_ids if one != merged.id)
        kept = self.open[merged.id]
        kept.offer, kept.accepted = merged, True
        demand = self.demands[kept.owner]
        demand.stalled = demand.revived = False
        demand.filters.pop(merged.node_id, None)

    def decline(
        self, owner: FrameworkKey, offer_ids: list[str], refuse_s: float, now_s: float
    ) -> None:
        """Take offers back and filter their nodes. Offers that are not open are ignored."""
        for one in self.close(self._own(owner, offer_ids)):
            demand = self.demands[owner]
            demand.stalled = False
            # Without a task size the offer may have been too small, so a larger one passes the filter.
            size = drf.EVERYTHING if one.offer.slots else one.offer.resources
            last_until_s = now_s + max(refuse_s, SECOND_PASS_S)
            demand.filters[one.offer.node_id] = _Filter(size, now_s + refuse_s, last_until_s)

    def revive(self, owner: FrameworkKey, now_s: float) -> None:
        """End a framework's suppression and its filters."""
        demand = self.demands[owner]
        demand.suppressed = False
        if demand.filters and not demand.revived:
            demand.filters, demand.revived = {}, True
        # One that revives after every decline stays in the second pass, or it would starve the others.
        for one in demand.filters.values():
            one.until_s, one.last_until_s = now_s, min(one.last_until_s, now_s + SECOND_PASS_S)

    def withdraw(self, owner: FrameworkKey) -> list[OpenOffer]:
        """Withdraw the offers of one framework."""
        return self.close(self._own(owner, self.open))

    def expire(self, now_s: float) -> list[OpenOffer]:
        """Mark frameworks with overdue offers, rescind expired offers, and drop expired filters."""
        late = [one for one in self.open.values() if one.unanswered_for(OFFER_TIMEOUT_S, now_s)]
        for one in late:
            self.demands[one.owner].stalled = True
        for demand in self.demands.values():
            demand.filters = {
                key: one for key, one in demand.filters.items() if now_s < one.last_until_s
            }
        return self.close(one.offer.id for one in late if one.unanswered_for(OFFER_LIFE_S, now_s))

    def fit(self, node_id: str, room: drf.Room | None) -> list[OpenOffer]:
        """Withdraw the offers of a node that no longer fit; older ones stay first. room: None when the node takes nothing."""
        offers = self.by_node.get(node_id, {})
        unfit = [key for key, one in offers.items() if not _keep(room, one) and not one.accepted]
        return self.close(unfit)

    def close(self, offer_ids: Iterable[str]) -> list[OpenOffer]:
        """Remove offers, as far as they are open."""
        closed = [self.open.pop(offer_id) for offer_id in offer_ids if offer_id in self.open]
        for one in closed:
            of_node = self.by_node[one.offer.node_id]
            del of_node[one.offer.id]
            if not of_node:
                del self.by_node[one.offer.node_id]
        return closed

    def _own(self, owner: FrameworkKey, offer_ids: Iterable[str]) -> dict[str, OpenOffer]:
        found = (self.open.get(offer_id) for offer_id in offer_ids)
        return {
            one.offer.id: one for one in found if one and one.owner == owner and not one.accepted
        }

    def _in_turn(self) -> list[Demand]:
        wanting = (one for one in self.demands.values() if not one.suppressed)
        return sorted(wanting, key=lambda one: one.turn_s)


def _keep(room: drf.Room | None, one: OpenOffer) -> bool:
    """Take an offer out of the room, if it fits."""
    if room is None or not room.open_to(one.role).covers(one.offer.resources):
        return False
    room.take(one.role, one.offer.resources)
    return True


def _second_pass(
    demands: list[Demand], rooms: list[drf.Room], usage: drf.Usage, now_s: float
) -> Iterator[tuple[tuple[FrameworkKey, str], Size]]:
    """Give each in turn all that it wants of the rest."""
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
        drivers=sorted(name for name, one in (node.drivers or {}).items() if one.healthy),
        attributes=node.attributes or {},
        meta=node.meta or {},
    )
