"""Decide whether a running allocation can be updated in place to a new job version, or must be replaced.

| Level | Changed in place | Everything else replaces |
|---|---|---|
| job | name, priority, depends_on, all_at_once, datacenters, node pool, constraints (the node must still satisfy them), affinities, spreads, update, periodic, parameterized, versions and times | meta, payload, consul/vault namespace |
| group | count, constraints, affinities, spreads, depends_on, availability, update, migrate, reschedule, restart, scaling, shutdown_delay, disconnect settings, max_run_duration, on_interruption, services without Connect | networks, ephemeral disk, volumes, meta, Connect, consul, the set of tasks |
| task | constraints, affinities, kill_timeout, restart, shutdown_delay, scaling, actions, log rotation, services without Connect | driver, config, user, env, resources, artifacts, templates, vault, identities, meta, kill_signal, lifecycle, volume mounts, log disabled, and any field not named here |

Meta counts as the task sees it: job, group and task meta merged. A change of restart.render_templates replaces.
So does a `strict` check that probes something new: in place, a mistake in it would take every instance out of service.
An image pin replaces only if it names another image than the one that runs. Adding `resize = "in-place"` does not replace,
but removing it does. A new size alone counts as a replacement here, which scheduler/resizes.py avoids where it can.
"""

import msgspec

from nomadpy.jobspec.connect_variables import connect_services
from nomadpy.models.image_pins import PIN_KEY, changes_image, pin_of
from nomadpy.models.jobs.job import Job, TaskGroup, all_services, find_group
from nomadpy.models.jobs.resizing import is_resizable, wants_resizing, with_size_of
from nomadpy.models.jobs.service import Service, ServiceCheck
from nomadpy.models.jobs.shared_mounts import WRITER_KEYS
from nomadpy.models.jobs.task import Task
from nomadpy.models.jobs.task_blocks import LogConfig, RestartPolicy
from nomadpy.models.network.service_tags import PRIVATE_PORTS_KEY


def same_version(job: Job | None, other: Job) -> bool:
    """Whether both are the same version of the same registration of a job."""
    return (
        job is not None and job.version == other.version and job.create_index == other.create_index
    )


def needs_replacement(old: Job, new: Job, group_name: str) -> bool:
    """Whether updating an allocation of `group_name` from `old` to `new` requires replacing it."""
    before, after = find_group(old, group_name), find_group(new, group_name)
    if before is None or after is None:
        return True
    if _job_view(old) != _job_view(new) or _group_view(before) != _group_view(after):
        return True
    has_new_meta = (old.meta, before.meta) != (new.meta, after.meta)
    if has_new_meta and _connect_view(old, group_name) != _connect_view(new, group_name):
        return True
    old_tasks = {task.name: task for task in before.tasks or ()}
    new_tasks = {task.name: task for task in after.tasks or ()}
    if old_tasks.keys() != new_tasks.keys() or _has_new_strict_probe(before, after):
        return True
    return any(
        _task_view(old, before, task) != _task_view(new, after, new_tasks[name])
        or changes_image(pin_of(task), pin_of(new_tasks[name]))
        # A resize may be unfinished, and the client follows only those of tasks that have the setting.
        or (wants_resizing(task) and not wants_resizing(new_tasks[name]))
        for name, task in old_tasks.items()
    )


def only_resizes(old: Job, new: Job, group_name: str) -> bool:
    """Whether an update that `needs_replacement` would not, but for the sizes of tasks that can be resized."""
    before, after = find_group(old, group_name), find_group(new, group_name)
    if before is None or after is None:
        return False
    resizable = {task.name: task for task in after.tasks or () if is_resizable(task)}
    if not resizable:
        return False
    tasks = [with_size_of(task, resizable.get(task.name, task)) for task in before.tasks or ()]
    resized = msgspec.structs.replace(before, tasks=tasks)
    groups = [resized if group is before else group for group in old.task_groups or ()]
    return not needs_replacement(msgspec.structs.replace(old, task_groups=groups), new, group_name)


def _connect_view(job: Job, group_name: str) -> list[Service]:
    """A group's upstreams can depend on metadata that all of its tasks override."""
    return [service for _, service in connect_services(job, group_name)]


def _has_new_strict_probe(before: TaskGroup, after: TaskGroup) -> bool:
    return any(
        check.strict and _probe_view(check) not in map(_probe_view, _checks(before))
        for check in _checks(after)
    )


def _checks(group: TaskGroup) -> list[ServiceCheck]:
    return [check for service in all_services(group) for check in service.checks or ()]


def _probe_view(check: ServiceCheck) -> ServiceCheck:
    """The check without the settings that cannot change the result of a run."""
    return msgspec.structs.replace(
        check,
        name="",
        notes="",
        interval=0,
        initial_status="",
        check_restart=None,
        success_before_passing=0,
        failures_before_critical=0,
        failures_before_warning=0,
        on_update="",
        strict=None,
        start_period=None,
        initial_delay=None,
        fail_deployment=None,
    )


def _job_view(job: Job) -> tuple[object, ...]:
    return (
        job.payload or None,
        job.consul_namespace,
        job.vault_namespace,
        # Allocations outside the cluster network cannot enforce a new egress restriction.
        job.network_policy is not None and job.network_policy.egress is not None,
    )


def _group_view(group: TaskGroup) -> TaskGroup:
    """The group with everything that may change in place left out; meta is compared by task."""
    return msgspec.structs.replace(
        group,
        count=0,
        constraints=None,
        tasks=None,
        meta=None,
        restart_policy=_restart_view(group.restart_policy),
        disconnect=None,
        reschedule_policy=None,
        update=None,
        migrate=None,
        services=_services_view(group.services),
        shutdown_delay=None,
        max_run_duration=None,
        stop_after_client_disconnect=None,
        max_client_disconnect=None,
        scaling=None,
        prevent_reschedule_on_lost=False,
        depends_on=None,
        availability=None,
        on_interruption=None,
        affinities=None,
        spreads=None,
        volumes=group.volumes or None,
        networks=group.networks or None,
    )


def _task_view(job: Job, group: TaskGroup, task: Task) -> Task:
    """The task with everything that may change in place left out, and its merged meta."""
    meta = {**(job.meta or {}), **(group.meta or {}), **(task.meta or {})}
    # Nodes close and open these ports around running tasks.
    meta.pop(PRIVATE_PORTS_KEY, None)
    for key in (PIN_KEY, *WRITER_KEYS):
        meta.pop(key, None)
    return msgspec.structs.replace(
        task,
        constraints=None,
        services=_services_view(task.services),
        restart_policy=_restart_view(task.restart_policy),
        meta=meta or None,
        resources=task.resources and msgspec.structs.replace(task.resources, resize=None),
        kill_timeout=0,
        log_config=LogConfig(disabled=task.log_config.disabled if task.log_config else False),
        shutdown_delay=0,
        scaling_policies=None,
        actions=None,
        config=task.config or None,
        env=task.env or None,
        affinities=None,
        artifacts=task.artifacts or None,
        templates=task.templates or None,
        volume_mounts=task.volume_mounts or None,
    )


def _restart_view(policy: RestartPolicy | None) -> RestartPolicy:
    return RestartPolicy(render_templates=policy.render_templates if policy else False)


def _services_view(services: list[Service] | None) -> list[Service] | None:
    """Only services with Connect, whose upstreams are part of the allocation, and ports that only proxies reach."""
    return [
        service
        if service.connect is not None
        else Service(name=service.name, port_label=service.port_label)
        for service in services or ()
        if service.connect is not None or service.meshed
    ] or None
