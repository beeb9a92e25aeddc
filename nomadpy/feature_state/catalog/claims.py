"""Decide which namespace a flat service name refers to.

A name resolves in the caller's namespace first. Among the namespaces shared with the caller, the oldest claim wins, whether or
not it has a healthy instance. A claim's age counts from when the caller could first see it, so sharing a namespace never takes a
name away from one that was already shared.
"""

from collections.abc import Iterable

from nomadpy.feature_state.catalog.schema import NAME_CLAIMS, SHARES
from nomadpy.models.access.namespace import EVERYONE
from nomadpy.models.consul.catalog import CLUSTER_SERVICES, NameClaim, Share
from nomadpy.models.jobs.job import Job
from nomadpy.models.nodes.proxy import claim_age, shared_since
from nomadpy.state.engine.table import select
from nomadpy.state.reads import Reads


def claims_on(reads: Reads, name: str) -> list[NameClaim]:
    """Return every namespace's claim on a name."""
    return select(reads.rows(NAME_CLAIMS), "name", name.lower())


def owner_of(reads: Reads, reader: str, name: str) -> str:
    """Return the namespace that `name` refers to for callers in `reader`. An unclaimed name refers to `reader`."""
    name = name.lower()
    if name in CLUSTER_SERVICES or reads.rows(NAME_CLAIMS).get((reader, name)):
        return reader
    oldest = _oldest(reads, claims_on(reads, name), reader)
    return reader if oldest is None else oldest.namespace


def older_rival(reads: Reads, namespace: str, name: str) -> str:
    """Return another namespace that keeps `name` for callers that `namespace` is shared with, or "" if there is none."""
    share = reads.rows(SHARES).get(namespace)
    if share is None or name.lower() in CLUSTER_SERVICES:
        return ""
    claims = claims_on(reads, name)
    readers = dict.fromkeys(share.since)
    if EVERYONE in readers:
        for claim in claims:
            readers.update(dict.fromkeys(_share(reads, claim.namespace).since))
    for reader in readers:
        oldest = _oldest(reads, claims, reader)
        if reader != namespace and oldest is not None and oldest.namespace != namespace:
            return oldest.namespace
    return ""


def declared_names(job: Job) -> list[str]:
    """Return the lowercase names of a job's services. Those with `${` are known only on the node."""
    return list(
        dict.fromkeys(
            service.name.lower()
            for group in job.task_groups or ()
            for holder in (group, *(group.tasks or ()))
            for service in holder.services or ()
        )
    )


def _oldest(reads: Reads, claims: Iterable[NameClaim], reader: str) -> NameClaim | None:
    ranked = []
    for claim in claims:
        since = _share(reads, claim.namespace).since
        if shared_since(since, reader) is not None:
            ranked.append(((claim_age(claim.create_index, since, reader), claim.namespace), claim))
    return min(ranked, key=lambda entry: entry[0])[1] if ranked else None


def _share(reads: Reads, namespace: str) -> Share:
    return reads.rows(SHARES).get(namespace) or Share()
