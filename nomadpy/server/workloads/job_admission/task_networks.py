"""Check the network that each task really gets against the job's network policy and its namespace's rules."""

from __future__ import annotations

from collections.abc import Iterator

from nomadpy.models.access.namespace import Namespace
from nomadpy.models.envelope import DEFAULT_NAMESPACE
from nomadpy.models.jobs.job import Job, TaskGroup, proxied_services_of
from nomadpy.models.jobs.task import Task
from nomadpy.models.network.service_tags import private_labels
from nomadpy.state.reads import Reads
from nomadpy.state.tables.service_blocks import has_own_network

_CONTAINER_DRIVERS = ("docker", "podman")


def network_escapes(job: Job, namespace: Namespace, *, strict: bool) -> tuple[list[str], list[str]]:
    """Return errors and warnings. strict: the server setting `strict_network_policy`."""
    if job.network_policy is not None:
        rule = "the job's network_policy"
    elif not namespace.allows_host_mode:
        rule = f'the network modes that namespace "{namespace.name}" allows'
    else:
        return [], []
    problems = [f"{cause}, which bypasses {rule}: {fix}" for cause, fix in _escapes(job)]
    return (problems, []) if strict else ([], problems)


def isolation_warnings(
    job: Job, reads: Reads, *, strict: bool, may_name_jobs: bool = False
) -> Iterator[str]:
    """Yield the paths on which other jobs can reach a job with `isolate`."""
    if job.network_policy is None or not job.network_policy.isolate:
        return
    is_proxied = any(
        service.sidecar or (service.proxy and not service.proxy.publish)
        for service in proxied_services_of(job)
    )
    if not strict and (is_proxied or any(map(private_labels, job.task_groups or ()))):
        yield (
            "network_policy: isolate does not cover this job's mapped ports or the proxy, because "
            "the servers do not set strict_network_policy"
        )
    # Only rules are consulted for other teams, so the warning reveals nothing about their jobs.
    others_allowed = any(
        namespace.allows_host_mode
        for namespace in reads.namespaces()
        if namespace.name not in (job.namespace, DEFAULT_NAMESPACE)
    )
    neighbors = (
        f'those of job "{other.id}"' if may_name_jobs else "some in this namespace"
        for other in reads.jobs(job.namespace)
        if other.id != job.id and other.status != "dead" and any(_escapes(other))
    )
    if example := next(neighbors, "those that other namespaces may run" if others_allowed else ""):
        yield (
            f"network_policy: isolate cannot block tasks that have no group network, such as {example}. "
            'To rule them out, set disabled_network_modes = ["host"] in each namespace that you do not trust'
        )


def _escapes(job: Job) -> Iterator[tuple[str, str]]:
    """Yield the cause and the fix for each task that may have network access outside a group network."""
    for group in job.task_groups or ():
        for task in group.tasks or ():
            subject = f'task "{task.name}" in group "{group.name}"'
            config = (task.config or {}) if task.driver in _CONTAINER_DRIVERS else {}
            mode = str(config.get("network_mode") or "")
            if any("${" in key for key in config):
                yield (
                    f"{subject} can set network_mode through a variable in a config key",
                    "use literal keys",
                )
            elif mode == "none" or _joins_sibling(mode, task, group):
                continue
            elif mode:
                yield (
                    f'{subject} sets network_mode = "{mode}"',
                    "remove it, so that the task joins the group's network",
                )
            elif not has_own_network(group):
                yield f"{subject} has no group network", 'add network { mode = "bridge" }'


def _joins_sibling(mode: str, task: Task, group: TaskGroup) -> bool:
    return any(
        mode == f"container:{other.name}-${{NOMAD_ALLOC_ID}}"
        or (task.driver == "podman" and mode == f"task:{other.name}")
        for other in group.tasks or ()
    )
