"""Let one node briefly list or delete a volume's backups for a user, even if it does not have the volume.

A ticket is encrypted with the root key, so every server can verify it, and nothing is stored.
"""

import msgspec

from nomadpy.models.access.variable import Sealed
from nomadpy.models.cluster.backup_calls import ListingTicket, RepositoryName
from nomadpy.models.cluster.settings import StoredSetting
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.runtime.errors import CorruptionError
from nomadpy.runtime.units import SECOND
from nomadpy.server.cluster.cluster_settings.store import SettingsStore
from nomadpy.state.engine.snapshot import Snapshot

VALID_NS = 300 * SECOND
_NAME = "backup.ticket"


def issue_ticket(
    store: SettingsStore, volume: HostVolume, now_ns: int, *, may_delete: bool
) -> Sealed:
    """Return a ticket for the volume's `node_id`. Raises NomadError."""
    ticket = ListingTicket(
        node_id=volume.node_id,
        namespace=volume.namespace,
        volume=volume.name,
        may_delete=may_delete,
        expiry_time=now_ns + VALID_NS,
    )
    return store.encrypt(_NAME, msgspec.json.encode(ticket).decode())


def read_ticket(
    store: SettingsStore, state: Snapshot, node_id: str, name: RepositoryName, now_ns: int
) -> ListingTicket | None:
    """Return the request's ticket if it is valid for this node and volume."""
    if name.ticket is None:
        return None
    try:
        text = store.value(state, StoredSetting(name=_NAME, value="", sealed=name.ticket))
    except CorruptionError, ValueError:
        return None
    ticket = msgspec.json.decode(text, type=ListingTicket)
    is_for_it = (ticket.node_id, ticket.namespace, ticket.volume) == (
        node_id,
        name.namespace,
        name.volume,
    )
    return ticket if is_for_it and now_ns < ticket.expiry_time else None
