"""Choose which root key's CA signs task certificates, and how long each CA must be kept.

A new root key encrypts variables and signs identities immediately, but its CA must wait. A task
trusts the CAs that it received with its certificate, so an older task would reject certificates
from the new CA. Every new certificate comes with all CAs, and tasks reload before their
certificate expires. After one certificate lifetime, all tasks therefore trust the new CA and it
starts signing. This is derived from the keys and needs no extra state.
"""

from collections.abc import Iterable

from nomadpy.models.access.root_key import RootKey
from nomadpy.runtime.units import SECOND

MARGIN = 1.1
"""A margin for clock skew, and for responses that were in flight when the key was created."""


def signing_authority(keys: Iterable[RootKey], *, ttl_s: float, now_ns: int) -> RootKey | None:
    """Return the newest effective key whose CA every running task trusts, or None if there are no
    keys.

    `ttl_s` is the lifetime of a task certificate.
    """
    candidates = _ca_keys(keys)
    known = [key for key in candidates if _known_ns(key, ttl_s) <= now_ns]
    if known:
        return max(known, key=lambda k: (k.state == "active", k.retired_time, k.create_index))
    # In a new cluster, the first key is the one that most tasks trust.
    return min(candidates, key=lambda k: k.create_index, default=None)


def is_needed(key: RootKey, keys: Iterable[RootKey], *, ttl_s: float, now_ns: int) -> bool:
    """Whether a retired key's CA may still sign, or has signed an unexpired certificate."""
    candidates = _ca_keys(keys)
    latest_ns = max((k.retired_time for k in candidates), default=0)
    # A later key takes over once all tasks trust it and it is in effect, which was no later than its
    # retirement.
    taken_over = [
        max(_known_ns(later, ttl_s), later.retired_time or latest_ns)
        for later in candidates
        if later.state == "active" or later.retired_time > key.retired_time
    ]
    return not taken_over or min(taken_over) + int(ttl_s * SECOND) > now_ns


def _ca_keys(keys: Iterable[RootKey]) -> list[RootKey]:
    return [key for key in keys if key.state != "prepublished" and key.ca_certificate_pem]


def _known_ns(key: RootKey, ttl_s: float) -> int:
    return key.create_time + int(ttl_s * MARGIN * SECOND)
