"""Take a host out of service for a restart, predict what that interrupts, and check that the cluster has recovered."""

import contextlib
from collections.abc import Collection, Iterator, Mapping, Sequence

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.monitoring.retrying_reads import RetryingReader
from nomadpy.api_client.routes.jobs import job_document, job_stubs
from nomadpy.api_client.routes.nodes import list_nodes, node_allocations, read_node
from nomadpy.api_client.views import view
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.handover import has_local_data, may_start_first
from nomadpy.models.allocations.interruptions import FAIL, RECOVER, policy_of
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.cluster.alerts import AGENT_RESTART, RESTART
from nomadpy.models.cluster.hosts import HostSurvey
from nomadpy.models.cluster.restarts import MAX_GRACE_S, SETTLE_S
from nomadpy.models.jobs.health import FAILED, FINISHED, STOPPED, JobHealth
from nomadpy.models.jobs.job import Job, find_group
from nomadpy.models.network.ingress import FLOATING_ATTRIBUTE
from nomadpy.models.nodes.node import (
    IN_PLACE,
    REBOOT_DRAIN_KEY,
    Node,
    NodeListStub,
    is_drained,
    is_rebooting,
    is_suspect,
)
from nomadpy.runtime.units import SECOND

JobKey = tuple[str, str]
_EVERYWHERE = {"namespace": "*"}
_DOWN = "Down until the host is back"


def survey(client: Client) -> HostSurvey:
    """Return the leader's report on the hosts. Raises CliError."""
    return view(HostSurvey, client.get("/v1/cluster/hosts", doing="checking the hosts"))


def announce_restart(
    client: Client, name: str, grace_s: float, *, keeps_tasks: bool = False
) -> None:
    """Hold back the alerts that a host's absence causes, from now on for `grace_s`. Raises CliError.

    keeps_tasks: only the agent restarts, so rescheduling waits too.
    """
    request = {
        "Subject": f"host/{name}",
        "Duration": int(min(grace_s, MAX_GRACE_S) * SECOND),
        "Kind": RESTART,
        "Comment": AGENT_RESTART if keeps_tasks else "Planned restart",
    }
    client.put("/v1/alerts/silences", request, _EVERYWHERE, doing="announcing the restart")


@contextlib.contextmanager
def announced_restart(
    client: Client, name: str, grace_s: float, *, keeps_tasks: bool = False
) -> Iterator[None]:
    """Announce a restart, and end its grace period shortly after the block. Alerting never blocks the restart."""
    try:
        announce_restart(client, name, grace_s, keeps_tasks=keeps_tasks)
    except CliError as error:
        client.warn(f"Warning: restarting {name} may raise an alert. {error}")
    try:
        yield
    finally:
        with contextlib.suppress(CliError):  # It also expires on its own.
            announce_restart(client, name, SETTLE_S)


def live_allocations(client: Client, node_id: str) -> list[Allocation]:
    """Return the allocations that should be running on a node."""
    return [alloc for alloc in node_allocations(client, node_id) if not terminal(alloc)]


def rebooting_nodes(client: Client) -> list[Node]:
    """Return the nodes that a running or killed `cluster reboot` has taken out of service."""
    ineligible = (n for n in list_nodes(client) if n.scheduling_eligibility == "ineligible")
    return list(filter(is_rebooting, (read_node(client, node.id) for node in ineligible)))


def should_drain(node: Node, nodes: Sequence[NodeListStub]) -> bool:
    """Whether its work has somewhere to go. A node that the operator made ineligible keeps that state, and its work."""
    has_target = any(
        other.id != node.id
        and (other.status, other.scheduling_eligibility, other.node_pool)
        == ("ready", "eligible", node.node_pool)
        for other in nodes
    )
    return has_target and may_take_out(node)


def may_take_out(node: Node) -> bool:
    """Whether the node's eligibility is ours to change."""
    return is_rebooting(node) or node.scheduling_eligibility == "eligible"


@contextlib.contextmanager
def drained(client: Client, node: Node, *, in_place: bool = False) -> Iterator[None]:
    """Start a drain that leaves local data and system jobs in place. in_place: move nothing, and only keep new work off the node.

    However the block ends, the node is eligible again, unless someone else has drained it in the meantime.
    """
    path = f"/v1/node/{node.id}/drain"
    request = {
        "DrainSpec": {"Deadline": 0, "IgnoreSystemJobs": True},
        "Meta": {REBOOT_DRAIN_KEY: IN_PLACE if in_place else "true"},
    }

    def restore() -> None:
        now = read_node(client, node.id)
        if now.last_drain and REBOOT_DRAIN_KEY in (now.last_drain.meta or ()):
            client.put(path, {"MarkEligible": True}, doing="making the node eligible")
        elif now.scheduling_eligibility != "eligible":
            client.warn(
                f"Warning: {node.name} stays ineligible, because someone else has drained it."
            )

    try:
        client.put(path, request, doing="draining the node")
        yield
    finally:
        try:
            RetryingReader(client, client.warn).retry(restore)
        except CliError as error:
            raise CliError(
                f"{error}\n{node.name} may still be ineligible. Run: nomadpy node drain -disable {node.id[:8]}"
            ) from error


def drain_problem(client: Client, node_id: str) -> str:
    """Return what a drain is waiting for, or "" once it is complete."""
    node = read_node(client, node_id)
    if node.drain_strategy is None:
        return "" if is_drained(node) else "someone else canceled its drain"
    progress = client.get(f"/v1/node/{node_id}/drain", doing="querying the drain")
    waiting = [f"{row['Name']}: {row['Description']}" for row in progress["Allocations"] or ()]
    return (
        "; ".join(waiting[:3])
        or "it is finishing the drain, which includes passing on a floating IP"
    )


def batch_problem(client: Client, node_id: str) -> str:
    """Return the batch work that a restart would cut short, or ""."""
    names = [alloc.name for alloc in live_allocations(client, node_id) if _must_finish(alloc)]
    return f"batch work has not finished: {', '.join(sorted(names)[:3])}" if names else ""


def _must_finish(alloc: Allocation) -> bool:
    """A sysbatch job that is not a run may be a Compose worker on every host, which never ends."""
    if alloc.job is None:
        return False
    if alloc.job.type == "sysbatch":
        return bool(alloc.job.parent_id)
    return alloc.job.type == "batch" and policy_of(alloc) != RECOVER


def interruptions(
    allocs: Sequence[Allocation],
    *,
    drains: bool,
    needs: Mapping[JobKey, Collection[JobKey]] | None = None,
) -> list[str]:
    """Describe what rebooting the node with these allocations does to their jobs. Pure.

    needs: the result of `service_dependencies`.
    """
    groups: dict[tuple[str, str, str], list[Allocation]] = {}
    for alloc in allocs:
        groups.setdefault((alloc.namespace, alloc.job_id, alloc.task_group), []).append(alloc)
    effects: dict[str, set[JobKey]] = {}
    for (namespace, job_id, _), local in groups.items():
        if effect := _effect(local, drains=drains):
            effects.setdefault(effect, set()).add((namespace, job_id))
    down = effects.get(_DOWN, set())
    if dependents := _dependents(down, needs or {}):
        effects["May fail while a dependency is down"] = dependents
    return [
        f"{effect}: {', '.join(sorted(map(job_name, jobs)))}"
        for effect, jobs in sorted(effects.items())
    ]


def service_dependencies(client: Client) -> dict[JobKey, set[JobKey]]:
    """Return the jobs that each running job names in `depends_on`, except for those that only have to complete."""
    needs = {}
    for namespace, job_id in service_health(client):
        if (document := job_document(client, job_id, namespace)) is None:
            continue
        job = view(Job, document)
        blocks = [job.depends_on, *(group.depends_on for group in job.task_groups or ())]
        needs[namespace, job_id] = {
            (dependency.namespace or namespace, dependency.job or job_id)
            for block in blocks
            for dependency in block or ()
            if dependency.condition != "complete"
        }
    return needs


def _dependents(down: set[JobKey], needs: Mapping[JobKey, Collection[JobKey]]) -> set[JobKey]:
    """Return the other jobs that need one of these, directly or indirectly."""
    affected = set(down)
    while added := {job for job in needs.keys() - affected if not affected.isdisjoint(needs[job])}:
        affected |= added
    return affected - down


def _effect(local: Sequence[Allocation], *, drains: bool) -> str:
    alloc = local[0]
    group = find_group(alloc.job, alloc.task_group)
    if alloc.job is None or group is None:
        return ""
    if _must_finish(alloc):
        return "Batch work that must finish first"
    if alloc.job.type in ("system", "sysbatch"):
        return "Interrupted on this host"
    if policy_of(alloc) == FAIL and not drains:
        return "Stopped, and not restarted"
    if drains and not has_local_data(alloc):
        stays_up = group.count > 1 or may_start_first(alloc, alloc.job, group)
        return "" if stays_up else "Down until it starts on another host, or this one is back"
    if group.count > len(local):
        return "Served by its other instances"
    return _DOWN


def node_problem(before: Node, now: Node) -> str:
    """Return what a restarted node still lacks, or "". Pure."""
    if now.status != "ready" or is_suspect(now):
        return f"its node is {now.status_description or now.status}"
    if lost := _healthy_drivers(before) - _healthy_drivers(now):
        return f"these drivers are not healthy: {', '.join(sorted(lost))}"
    return ""


def can_hold_floating_ip(node: Node) -> bool:
    """Whether the node takes part in the election for a floating IP."""
    words = (node.attributes or {}).get(FLOATING_ATTRIBUTE, "").split()
    return "active" in words or "standby" in words


def service_health(client: Client) -> dict[JobKey, JobHealth]:
    """Return the health of each job that should be running. A Compose service without ports is a batch job."""
    jobs = job_stubs(client, "*")
    return {
        (job.namespace, job.id): job.health
        for job in jobs
        if job.health
        and not (job.parent_id or job.periodic or job.parameterized_job)
        and job.health.state not in (FINISHED if job.type.endswith("batch") else (STOPPED,))
    }


def jobs_problem(client: Client, jobs: Collection[JobKey]) -> str:
    """Describe the first few of these jobs that are not healthy, or return ""."""
    problems = [
        f"{job_name(key)} is {health.state} ({health.reason})"
        for key, health in service_health(client).items()
        if key in jobs and not health.has_healthy_tasks
    ]
    return "; ".join(problems[:3])


def failed_jobs(client: Client, jobs: Collection[JobKey]) -> list[str]:
    """Describe those of these jobs that have failed permanently. `jobs_problem` does not wait for a finished batch job."""
    return [
        f"{job_name((job.namespace, job.id))} ({job.health.reason})"
        for job in job_stubs(client, "*")
        if (job.namespace, job.id) in jobs and job.health and job.health.state == FAILED
    ]


def job_name(key: JobKey) -> str:
    """Return a job's ID, with its namespace unless that is the default."""
    return "/".join(key).removeprefix("default/")


def _healthy_drivers(node: Node) -> set[str]:
    return {name for name, driver in (node.drivers or {}).items() if driver.healthy}
