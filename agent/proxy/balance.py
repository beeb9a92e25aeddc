"""Choose the instance that gets the next connection. Pure."""

import hashlib
from collections.abc import Container, Mapping, Sequence

from nomadpy.models.nodes.proxy import ProxiedInstance

LEAST_CONNECTIONS = "least_connections"


def choose(
    instances: Sequence[ProxiedInstance],
    balance: str,
    turn: int,
    connections: Mapping[str, int],
    *,
    tried: Container[str] = (),
    resting: Container[str] = (),
) -> ProxiedInstance | None:
    """Choose the instance for a connection; None if all have been tried.

    turn: the service's connection counter. connections: open connections by instance ID. tried: instances that
    already refused this connection. resting: instances that recently refused another, and are tried last.
    """
    candidates = [instance for instance in instances if instance.id not in tried]
    candidates = [instance for instance in candidates if instance.id not in resting] or candidates
    if not candidates:
        return None
    first = turn % len(candidates)
    if balance != LEAST_CONNECTIONS:
        return candidates[first]
    # Break ties round-robin.
    return min(
        candidates[first:] + candidates[:first],
        key=lambda instance: connections.get(instance.id, 0),
    )


def steady(instances: Sequence[ProxiedInstance], client: str) -> ProxiedInstance | None:
    """Choose a stable instance for a connectionless client.

    Uses rendezvous hashing, so all processes agree, and adding or removing an instance does not move other clients.
    """
    return max(instances, key=lambda instance: _weight(instance.id, client), default=None)


def _weight(instance: str, client: str) -> bytes:
    return hashlib.blake2b(f"{instance}\0{client}".encode(), digest_size=8).digest()
