"""Give imported services Docker Compose's behavior where it differs from Swarm's."""

from nomadpy.importers.compose.deploy import has_restart_setting, update_of
from nomadpy.importers.compose.project import Project
from nomadpy.importers.compose.writers import advise_sharing, decide_writers, runs_several_instances
from nomadpy.importers.jobs.tasks import nfs_mounts
from nomadpy.importers.model import (
    ARCHITECTURES,
    DRAIN_S,
    Container,
    Group,
    Mount,
    Restart,
    Rule,
    Update,
    Workload,
)
from nomadpy.importers.source import Field
from nomadpy.importers.target import ENCRYPTED_MOUNTS, NEWER_OPTIONS
from nomadpy.jobspec.docker_needs import ALLOW_LISTS, ALLOWED_PATHS, needs_of
from nomadpy.models.access.grant import (
    GRANTS_ATTRIBUTE,
    granted_to,
)
from nomadpy.models.allocations import interruptions
from nomadpy.models.nodes.node import DOCKER_OPTIONS_ATTRIBUTE

_STARTUP_S = 5
"""How long a new instance without a health check runs before it replaces the old one."""


def share_networks(project: Project, workloads: dict[str, Workload]) -> None:
    """Move each service with `network_mode: service:NAME` into the group of that service."""
    by_reference = {
        f"container:{service['container_name'].text()}": n
        for n, service in project.services.items()
    }
    by_reference |= {f"service:{name}": name for name in project.services}
    for name, guest in list(workloads.items()):
        mode = guest.origin["network_mode"]
        if not mode.text().startswith(("service:", "container:")):
            continue
        owner = by_reference.get(mode.text())
        # A network of its own would bypass the VPN or firewall that such a container usually provides.
        if owner is None or ":" in project.services[owner]["network_mode"].text():
            raise mode.error("must name a service of this project that has a network of its own")
        _move(guest, workloads[owner], workloads)
        del workloads[name]


def _move(guest: Workload, owner: Workload, workloads: dict[str, Workload]) -> None:
    source, group = guest.groups[0], owner.groups[0]
    container = source.containers[0]
    container.stage, container.restart = "poststart", source.restart
    container.sidecar = guest.type != "batch" or bool(container.checks)
    if container.checks and not has_restart_setting(guest.origin):
        container.restart = Restart()
    group.containers.append(container)
    group.rules += source.rules
    group.waits += source.waits
    guest.origin["network_mode"].differs(
        f'it runs in the job "{owner.id}", and starts, scales and is replaced with it'
    )
    for other in workloads.values():
        waits = other.groups[0].waits
        for at, wait in enumerate(waits):
            if wait.job == guest.id:
                if wait.condition == "complete":
                    raise other.origin["depends_on"].error(
                        "cannot wait for the completion of a service that shares another's network"
                    )
                waits[at] = wait._replace(job=owner.id)
    group.waits = [wait for wait in dict.fromkeys(group.waits) if wait.job != owner.id]


def set_lifecycle(workloads: dict[str, Workload]) -> None:
    """Choose each job's type, restart defaults and update strategy, once its ports are known."""
    waits = {
        (w.job, w.condition) for workload in workloads.values() for w in workload.groups[0].waits
    }
    for workload in workloads.values():
        group, deploy = workload.groups[0], workload.origin["deploy"]
        serves = _serves(group)
        is_job = "job" in deploy["mode"].text() or (workload.id, "complete") in waits
        has_guests = any(container.stage == "poststart" for container in group.containers)
        if workload.type == "batch" and not is_job and (serves or has_guests):
            # Only service jobs have rolling updates.
            workload.type = "service"
            _report_clean_exit(workload.origin, group.restart)
        if workload.type in ("service", "batch"):
            _set_recovery(workload, serves=serves, is_job=is_job)
    _set_updates(list(workloads.values()))


def _is_checked(group: Group) -> bool:
    return any(container.checks for container in group.containers)


def _serves(group: Group) -> bool:
    return _is_checked(group) or bool(group.endpoints)


def _set_updates(workloads: list[Workload]) -> None:
    decide_writers(workloads)
    needed = {wait.job for workload in workloads for wait in workload.groups[0].waits}
    for workload in workloads:
        if workload.type != "service":
            continue
        group = workload.groups[0]
        # A dependency may listen on a port that only its callers' images mention.
        has_callers = _serves(group) or (workload.id in needed and group.network == "bridge")
        group.shutdown_delay_s = DRAIN_S if has_callers else 0
        group.update = _update_strategy(workload, serves=_serves(group), checked=_is_checked(group))
        is_configured = bool(workload.origin["deploy"]["update_config"])
        if _serves(group) and not (group.update.extra or is_configured):
            advise_sharing(workload, workloads)


def _update_strategy(workload: Workload, *, serves: bool, checked: bool) -> Update:
    """Old and new instances share data only if the file shows that they can. Then a rollback is safe too."""
    group, config = workload.groups[0], workload.origin["deploy"]["update_config"]
    starts_first = config["order"].text() == "start-first"
    can_share = runs_several_instances(workload)
    has_state = any(map(_has_declared_state, group.containers))
    healthy_s = 0 if checked else _STARTUP_S
    if not config:
        overlap = serves and (can_share or not any(map(_has_exclusive_state, group.containers)))
        revert = serves and (can_share or not has_state)
        return Update(extra=int(overlap), healthy_s=healthy_s, revert=revert, fail_fast=True)
    if starts_first and any(m.kind == "member" for task in group.containers for m in task.mounts):
        config["order"].differs(
            "instances cannot share an anonymous volume, so the old one stops first; use a named volume"
        )
    update = group.update or update_of(config)
    if config["failure_action"]:
        return update
    return update._replace(
        healthy_s=update.healthy_s or healthy_s, revert=can_share, fail_fast=True
    )


def _set_recovery(workload: Workload, *, serves: bool, is_job: bool) -> None:
    """Keep a service running unless the file says otherwise. None of these settings replaces a deployed container."""
    group, is_explicit = workload.groups[0], has_restart_setting(workload.origin)
    if is_explicit and group.restart.attempts == 0:
        group.on_interruption = interruptions.FAIL
    elif is_job:
        return
    elif serves and not is_explicit:
        group.restart = Restart()
    elif workload.type == "batch" or not is_explicit:
        # It may be a worker or a one-off command, so a failure of its own is final.
        group.on_interruption = interruptions.RECOVER


def _report_clean_exit(service: Field, restart: Restart) -> None:
    if restart.attempts != 0:
        (service["deploy"]["restart_policy"]["condition"] or service["restart"]).differs(
            "a service with ports or a health check also restarts after exit code 0"
        )


def _has_exclusive_state(container: Container) -> bool:
    """Whether a second instance could corrupt the first one's data."""
    return _has_declared_state(container) or any(
        mount.kind == "member" for mount in container.mounts
    )


def _has_declared_state(container: Container) -> bool:
    """Whether it has state other than shared volumes and anonymous ones, which many stateless images declare too."""
    return bool(container.options.get("devices")) or any(
        not (mount.read_only or mount.is_shared) and mount.kind != "member"
        for mount in container.mounts
    )


def add_placement(project: Project, workload: Workload) -> None:
    """Keep a job on the nodes that allow its containers, and with the host paths that it has written to."""
    group = workload.groups[0]
    if platform := workload.origin["platform"].text():
        machine = [*platform.split("/"), ""][1]
        group.rules += (
            [Rule("attr.cpu.arch", "=", ARCHITECTURES.get(machine, machine))] if machine else []
        )
    granted = granted_to(project.inputs.stack_name(workload.id), project.inputs.cluster.grants)
    accesses = set()
    for container in group.containers:
        used = container.options | {ENCRYPTED_MOUNTS: any(mount.key for mount in container.mounts)}
        if options := ",".join(filter(used.get, NEWER_OPTIONS)):
            group.rules.append(Rule(f"attr.{DOCKER_OPTIONS_ATTRIBUTE}", "set_contains", options))
        paths = [
            f"{mount.source}::{'ro' if mount.read_only else 'rw'}"
            for mount in container.mounts
            if mount.kind == "host"
        ]
        for need in needs_of(
            {**container.options, "volumes": paths, "mounts": nfs_mounts(container)}
        ):
            if need.attribute not in ALLOW_LISTS:
                accesses.add(need.access)
            if need.access in granted:
                group.rules.append(Rule(f"attr.{GRANTS_ATTRIBUTE}", "=", "true"))
            elif project.inputs.cluster.allowed_paths.intersection(need.allowing_paths):
                directories = ",".join([*need.allowing_paths, "/"])
                group.rules.append(Rule(f"attr.{ALLOWED_PATHS}", "set_contains_any", directories))
            elif need.attribute not in ALLOW_LISTS:
                group.rules.append(Rule(f"attr.{need.attribute}", "regexp", need.pattern))
    for field in workload.origin.walk() if accesses and accesses <= granted else ():
        field.remarks[:] = [remark for remark in field.remarks if " a grant," not in remark[1]]
    if workload.type in ("service", "batch") and _uses_host_paths(group):
        # An empty volume pins all such services to one node, where they share the paths as they do in Compose.
        group.containers[0].mounts.append(Mount("volume", project.scoped("host-paths"), ""))


def _uses_host_paths(group: Group) -> bool:
    return any(mount.kind == "host" for task in group.containers for mount in task.mounts)
