"""Count the distinct host names of a quota's jobs. Jobs can share a name, so this cannot be a table sum."""

from collections.abc import Callable, Iterable

from nomadpy.models.jobs.job import Job
from nomadpy.models.nodes.host_ports import host_names
from nomadpy.models.quotas.limits import excesses, limits, resources
from nomadpy.models.quotas.usage import HOST_NAMES
from nomadpy.state.reads import Reads

NamesOf = Callable[[Job], Iterable[str]]


def names_in_use(reads: Reads, quota: str, names_of: NamesOf, skip: Job | None = None) -> set[str]:
    """Return the host names in a quota's namespaces. skip: a job whose stored version is not counted."""
    members = {namespace.name for namespace in reads.namespaces_of_quota(quota)}
    skipped = skip and (skip.namespace, skip.id)
    return {
        name
        for job in (*reads.proxied_jobs(), *reads.tagged_jobs())
        if job.namespace in members and (job.namespace, job.id) != skipped
        for name in names_of(job)
    }


def host_name_quota_errors(reads: Reads, job: Job, names_of: NamesOf = host_names) -> list[str]:
    """Return why a job exceeds its quota. A job that does not raise the count always fits."""
    quota = reads.quota_of(job.namespace)
    if quota is None or not resources(quota).host_names or not (requested := set(names_of(job))):
        return []
    others = names_in_use(reads, quota.name, names_of, skip=job)
    stored = reads.job(job.namespace, job.id)
    used = len(others.union(names_of(stored) if stored else ()))
    added = len(others | requested) - used
    return [
        f'job "{job.id}" exceeds quota "{quota.name}": {excess}. Remove host names, or ask an '
        "operator to raise the quota"
        for excess in excesses(limits(quota), {HOST_NAMES: used}, {HOST_NAMES: added})
    ]
