"""Select the endpoints that a node needs, and compute what changed among them since an index."""

import hashlib
import itertools
from collections import deque

import msgspec

from nomadpy.feature_state.network.node_subnets import cluster_network
from nomadpy.feature_state.network.schema import ALLOC_ENDPOINTS, CLUSTER_NETWORK
from nomadpy.feature_state.network.virtual_addresses import virtual_address
from nomadpy.models.calls.network_policy import EndpointChanges
from nomadpy.models.network.policy import EVERYONE, FALLBACK_TAG, AllocEndpoint, is_isolated
from nomadpy.state.engine.changes import Change, ChangeSet
from nomadpy.state.engine.snapshot import Snapshot
from nomadpy.state.engine.table import select
from nomadpy.state.engine.watch import Key
from nomadpy.state.schema import RESTORED

MAX_JOURNAL = 20_000
"""A node that is more endpoint changes behind than this gets its complete view again."""
_VIEW_VERSION = 2
"""Raising this sends every node its complete view, with the fields that older servers left out."""


class Interest(msgspec.Struct, frozen=True, kw_only=True):
    """What a node's allocations need to know.

    sources: the `allow_from` entries, explicit or implied, of its isolated jobs. names: the entries that match its jobs.
    """

    node_id: str
    isolated: bool
    sources: frozenset[str]
    names: frozenset[str]

    def includes(self, row: AllocEndpoint | None) -> bool:
        """Whether the node needs an endpoint."""
        if row is None:
            return False
        allow_from = row.profile.allow_from
        return (
            row.node_id == self.node_id
            or not self.sources.isdisjoint(row.profile.names)
            or not self.names.isdisjoint(allow_from)
            or (not self.isolated and bool(row.serves or row.standby or allow_from))
        )

    def selections(self) -> list[tuple[str, str | bool]]:
        """Return indexes and keys that together cover the endpoints that it includes."""
        namespaces = sorted({entry.partition("/")[0] for entry in self.sources})
        keys: list[tuple[str, str | bool]] = [("node", self.node_id), ("has_allow_from", True)]
        keys += [("namespace", name) for name in namespaces]
        return keys if self.isolated else [*keys, ("serves", True)]


def interest_of(snapshot: Snapshot, node_id: str) -> Interest:
    """Derive a node's interest from the endpoints that it has bound."""
    isolated = cluster_network(snapshot).isolate_namespaces
    profiles = [row.profile for row in select(snapshot.rows(ALLOC_ENDPOINTS), "node", node_id)]
    sources = frozenset(
        entry
        for profile in profiles
        if is_isolated(profile, by_default=isolated)
        for entry in (profile.names[1], *profile.allow_from)
    )
    names = frozenset(name for profile in profiles for name in profile.names)
    return Interest(node_id=node_id, isolated=isolated, sources=sources - {EVERYONE}, names=names)


def watched(snapshot: Snapshot, node_id: str) -> list[Key]:
    """Return the keys that a node's view depends on."""
    selections = interest_of(snapshot, node_id).selections()
    return [
        ("table", CLUSTER_NETWORK.name),
        *(("by", ALLOC_ENDPOINTS.name, index, key) for index, key in selections),
    ]


class Journal:
    """The recent changes to endpoints. Indexes are the same on every server, so a node can switch between them."""

    def __init__(self, index: int) -> None:
        """index: the state index when `record` was subscribed."""
        self._complete_after = index
        self._entries: deque[tuple[int, Change]] = deque()

    def record(self, changes: ChangeSet) -> None:
        """Follow the state's change feed."""
        if changes.restored:
            self._entries.clear()
            self._complete_after = changes.index
        self._entries.extend(
            (changes.index, change)
            for change in changes.changes
            if change.table == ALLOC_ENDPOINTS.name
        )
        while len(self._entries) > MAX_JOURNAL:
            self._complete_after = self._entries.popleft()[0]

    def changes_for(
        self, snapshot: Snapshot, node_id: str, since: int, mark: str
    ) -> EndpointChanges:
        """Return what brings a node's view from `since` and `mark` up to the current snapshot."""
        interest, rows = interest_of(snapshot, node_id), snapshot.rows(ALLOC_ENDPOINTS)
        current = _mark(snapshot, interest)
        complete = mark != current or not self._complete_after <= since <= snapshot.index
        if complete:
            addresses = {
                row.address: None
                for index, key in interest.selections()
                for row in select(rows, index, key)
                if interest.includes(row)
            }
        else:
            recent = itertools.takewhile(lambda entry: entry[0] > since, reversed(self._entries))
            addresses = {
                change.key: None
                for _, change in recent
                if interest.includes(change.before) or interest.includes(change.after)
            }
        by_address = {address: rows.get(address) for address in addresses}
        changed = [row for row in by_address.values() if row and interest.includes(row)]
        return EndpointChanges(
            index=snapshot.index,
            mark=current,
            complete=complete,
            isolated=interest.isolated,
            changed=changed,
            holdable=_holdable(snapshot, changed),
            removed=[address for address, row in by_address.items() if not interest.includes(row)],
        )


def _holdable(snapshot: Snapshot, endpoints: list[AllocEndpoint]) -> list[str]:
    addresses = {
        virtual_address(snapshot, service.namespace, service.service_name)
        for endpoint in endpoints
        for service in snapshot.services_by_alloc(endpoint.alloc_id)
        if FALLBACK_TAG in (service.tags or ())
    }
    return sorted(addresses - {""})


def _mark(snapshot: Snapshot, interest: Interest) -> str:
    """An index refers to a different history after a restore, so that is part of the mark."""
    parts = (
        _VIEW_VERSION,
        snapshot.table_index(RESTORED),
        interest.isolated,
        sorted(interest.sources),
        sorted(interest.names),
    )
    return hashlib.blake2b(msgspec.msgpack.encode(parts), digest_size=16).hexdigest()
