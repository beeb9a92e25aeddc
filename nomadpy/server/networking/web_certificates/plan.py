"""Decide which ingress certificates to track, issue, renew and delete. Pure."""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

import msgspec

from nomadpy.models.network.certificates import (
    CertificateKey,
    Kind,
    StoredCertificate,
    WantedCertificate,
)
from nomadpy.runtime.units import CLOCK_TOLERANCE, SECOND

BACKOFF_S = (120, 600, 1800, 3600, 7200, 14_400, 28_800, 86_400)
"""The delay after each failed order. It allows four in the first hour; Let's Encrypt allows five."""
KEEP_NS = 86_400 * SECOND
"""An unused row stays this long after its retry time, so that resubmitting a job does not reset its backoff."""
EXPIRY_WARNING_NS = 7 * 86_400 * SECOND


class Issuers(NamedTuple):
    """The ACME directory and the cluster CA's fingerprint; "" where there is none."""

    acme: str
    cluster: str
    has_dns_hook: bool = False


class Plan(NamedTuple):
    """`due` has the rows to issue now, and `next_ns` is when the plan will differ without any change to the state."""

    rows: list[StoredCertificate]
    deleted: list[CertificateKey]
    due: list[StoredCertificate]
    next_ns: int


def plan(
    stored: Mapping[CertificateKey, StoredCertificate],
    wanted: Iterable[WantedCertificate],
    issuers: Issuers,
    now_ns: int,
    advised_ns: Mapping[str, int] | None = None,
) -> Plan:
    """Return what to write, or what to issue once nothing is left to write.

    advised_ns: when the CA wants each certificate chain renewed. It can only make a renewal earlier.
    """
    users: dict[CertificateKey, list[WantedCertificate]] = {}
    for request in sorted(wanted):
        users.setdefault(
            (request.namespace, _kind(request, issuers), request.host_name), []
        ).append(request)
    rows, deleted, due, times = [], [], [], [now_ns + 3600 * SECOND]
    for key, requesters in users.items():
        first, before = requesters[0], stored.get(key)
        row = before or StoredCertificate(
            namespace=first.namespace,
            kind=_kind(first, issuers),
            name=first.host_name,
            retry_ns=now_ns if key[1] == "acme" else 0,
        )
        row = msgspec.structs.replace(
            row, jobs=tuple(dict.fromkeys(request.job_id for request in requesters))
        )
        renew_ns = min(
            renewal_ns(row, issuers), (advised_ns or {}).get(row.chain_pem, row.not_after_ns)
        )
        if row.kind == "reference":
            uploaded = stored.get((row.namespace, "uploaded", first.source))
            error = _upload_error(uploaded, first, now_ns)
            row = msgspec.structs.replace(row, uploaded=first.source, error=error)
        elif obstacle := _obstacle(row, issuers):
            row = msgspec.structs.replace(row, error=obstacle)
        elif row.error and not row.attempts:
            # No order has failed, so the error was about a setting that has been fixed.
            row = msgspec.structs.replace(row, error="")
        elif (
            row.kind == "cluster"
            and not row.attempts
            and row.not_before_ns > now_ns + CLOCK_TOLERANCE
        ):
            due.append(row)  # The clock that issued it was ahead.
        elif (due_ns := max(renew_ns, row.retry_ns)) <= now_ns:
            due.append(row)
        else:
            times.append(due_ns)
        if row != before:
            rows.append(row)
    for key, row in stored.items():
        if key in users or row.kind in ("uploaded", "account"):
            continue
        if row.kind != "acme" or now_ns > max(row.not_after_ns, row.retry_ns + KEEP_NS):
            deleted.append(key)
        elif row.jobs:
            rows.append(msgspec.structs.replace(row, jobs=()))
    return Plan(rows, deleted, due, min(times))


def renewal_ns(row: StoredCertificate, issuers: Issuers) -> int:
    """Return when a third of the certificate's lifetime is left; 0 if there is none from the current issuer."""
    if not row.chain_pem or row.issuer != (issuers.acme if row.kind == "acme" else issuers.cluster):
        return 0
    return row.not_after_ns - (row.not_after_ns - row.not_before_ns) // 3


def attempting(row: StoredCertificate, now_ns: int) -> StoredCertificate:
    """Return the row with an order counted as failed. It is stored first, so that a crashing leader also backs off."""
    delay_s = BACKOFF_S[min(row.attempts, len(BACKOFF_S) - 1)]
    return msgspec.structs.replace(
        row, attempts=row.attempts + 1, retry_ns=now_ns + delay_s * SECOND, is_rate_limited=False
    )


def _kind(requested: WantedCertificate, issuers: Issuers) -> Kind:
    if requested.source == "acme" or (not requested.source and issuers.acme):
        return "acme"
    return "cluster" if requested.source in ("", "cluster") else "reference"


def _obstacle(row: StoredCertificate, issuers: Issuers) -> str:
    if row.kind == "cluster" and not issuers.cluster:
        return "the servers do not hold the cluster's CA key; configure server.acme, or upload a certificate"
    if row.kind == "acme" and not issuers.acme:
        return "ACME is not configured; run `nomadpy cluster set acme.accept_terms=true acme.email=ADDRESS`"
    if row.kind == "acme" and row.name.startswith("*.") and not issuers.has_dns_hook:
        return "a wildcard needs DNS-01; set server.acme.dns_hook, or upload a certificate"
    return ""


def _upload_error(
    uploaded: StoredCertificate | None, requested: WantedCertificate, now_ns: int
) -> str:
    name = f'certificate "{requested.source}"'
    if uploaded is None:
        return f"{name} does not exist; add it with `nomadpy ingress certificate upload`"
    if not uploaded.covers(requested.host_name):
        return f"{name} is not valid for this host name"
    if uploaded.not_after_ns <= now_ns:
        return f"{name} has expired; upload a new one"
    lifetime_ns = uploaded.not_after_ns - uploaded.not_before_ns
    if uploaded.not_after_ns - now_ns < min(EXPIRY_WARNING_NS, lifetime_ns // 10):
        return f"{name} is about to expire; upload a new one"
    return ""
