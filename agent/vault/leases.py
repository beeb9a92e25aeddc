"""Decide when to renew a Vault token or lease, and when to replace it. Pure.

`jitter` is a random number from 0 to 1 that keeps tasks from contacting Vault at the same moment.
"""

import msgspec

from nomadpy.agent.vault.client import Response
from nomadpy.runtime.units import CLOCK_TOLERANCE, SECOND

NEVER = (1 << 63) - 1
MIN_MARGIN_S = 30.0
"""Leaves time for a template's quiet period, its splay and the task's restart."""
MAX_DURATION_S = 100 * 365 * 86_400


class Term(msgspec.Struct, frozen=True, kw_only=True):
    """The schedule of a token, lease or polled secret, in Unix nanoseconds. duration_s: as first granted."""

    duration_s: int = 0
    renew_ns: int = NEVER
    replace_ns: int = NEVER
    expires_ns: int = NEVER


def granted(now_ns: int, duration_s: int, jitter: float, *, renewable: bool) -> Term:
    """Schedule a new token or lease. A duration of 0 never expires."""
    if not 0 < duration_s <= MAX_DURATION_S:
        return Term()
    expires_ns = now_ns + duration_s * SECOND
    if not renewable:
        return _expiring_term(duration_s, expires_ns, jitter)
    return Term(
        duration_s=duration_s,
        renew_ns=now_ns + round(duration_s * (0.4 + jitter / 10) * SECOND),
        replace_ns=expires_ns,
        expires_ns=expires_ns,
    )


def renewed(term: Term, now_ns: int, duration_s: int, jitter: float) -> Term:
    """Schedule after a renewal. Vault grants less than was requested once the maximum TTL is near."""
    if duration_s >= term.duration_s:
        return granted(now_ns, duration_s, jitter, renewable=True)
    return _expiring_term(term.duration_s, now_ns + duration_s * SECOND, jitter)


def postponed(term: Term, now_ns: int, backoff_s: float) -> Term:
    """Schedule another attempt after a failed renewal. Attempts become more frequent as expiry approaches."""
    delay_ns = min(round(backoff_s * SECOND), max((term.expires_ns - now_ns) // 3, SECOND))
    retry_ns = now_ns + delay_ns
    return msgspec.structs.replace(term, renew_ns=retry_ns if retry_ns < term.expires_ns else NEVER)


def rewound(term: Term, now_ns: int, poll_s: float) -> Term:
    """Return the same term, or one that is due now if it was scheduled while the clock was ahead."""
    latest_ns = now_ns + round((term.duration_s or poll_s) * SECOND)
    if not latest_ns + CLOCK_TOLERANCE < min(term.renew_ns, term.replace_ns) < NEVER:
        return term
    if term.renew_ns == NEVER:
        return msgspec.structs.replace(term, replace_ns=now_ns)
    return msgspec.structs.replace(
        term, renew_ns=now_ns, replace_ns=latest_ns, expires_ns=latest_ns
    )


def ended(now_ns: int) -> Term:
    """Schedule something that was revoked."""
    return Term(replace_ns=now_ns, expires_ns=now_ns)


def polled(now_ns: int, interval_s: float) -> Term:
    """Schedule a secret that does not expire, but may change."""
    return Term(replace_ns=now_ns + round(min(interval_s, MAX_DURATION_S) * SECOND))


def of_secret(response: Response, now_ns: int, poll_s: float, jitter: float) -> Term:
    """Schedule a secret. poll_s: the longest interval between reads of one without a lease."""
    data, auth = response.data, response.auth
    if auth is not None:
        return granted(now_ns, auth.lease_duration, jitter, renewable=auth.renewable)
    if response.lease_id and response.lease_duration_s > 0:
        return granted(now_ns, response.lease_duration_s, jitter, renewable=response.renewable)
    if (
        "certificate" in data
        and (left_s := _integer(data.get("expiration")) - now_ns // SECOND) > 0
    ):
        return granted(now_ns, left_s, jitter, renewable=False)
    if "secret_id" in data and (ttl_s := _integer(data.get("secret_id_ttl"))) > 0:
        return granted(now_ns, ttl_s, jitter, renewable=False)
    if "last_vault_rotation" in data and "ttl" in data:
        # Vault rotates a static role's password itself, when this TTL ends.
        return polled(now_ns, min(max(_integer(data["ttl"]), 0) + 1, poll_s))
    # KV version 1 suggests an interval, which is 32 days unless the secret has a `ttl` key.
    interval_s = min(response.lease_duration_s, poll_s) if response.lease_duration_s > 0 else poll_s
    return polled(now_ns, max(interval_s * (0.85 + jitter / 10), 1.0))


def _expiring_term(duration_s: int, expires_ns: int, jitter: float) -> Term:
    margin_s = min(duration_s / 3, max(duration_s / 10, MIN_MARGIN_S)) * (1 + jitter / 5)
    replace_ns = expires_ns - round(margin_s * SECOND)
    return Term(duration_s=duration_s, replace_ns=replace_ns, expires_ns=expires_ns)


def _integer(value: object) -> int:
    return value if isinstance(value, int) else 0
