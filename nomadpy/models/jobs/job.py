"""Jobs, task groups and their policies."""

from types import NoneType

import msgspec

from nomadpy.models.autoscaling.scaling import ScalingEvent, ScalingPolicy
from nomadpy.models.base import Duration, Wire, always
from nomadpy.models.jobs.constraint import Affinity, Constraint, Spread
from nomadpy.models.jobs.health import JobHealth
from nomadpy.models.jobs.resources import NetworkResource
from nomadpy.models.jobs.run import RunPolicy
from nomadpy.models.jobs.run_files import RunFile
from nomadpy.models.jobs.service import Service
from nomadpy.models.jobs.task import Task
from nomadpy.models.jobs.task_blocks import Consul, RestartPolicy
from nomadpy.models.network.ingress import has_routing_tags
from nomadpy.models.network.policy import NetworkPolicy

DATABASE_META = "nomadpy_postgres"
"""The job metadata that holds a database's ID."""


class CSIMountOptions(Wire, frozen=True, kw_only=True):
    fs_type: str = msgspec.field(default="", name="FSType")
    mount_flags: list[str] | None = None


class VolumeRequest(Wire, frozen=True, kw_only=True):
    name: str = ""
    type: str = ""
    source: str = ""
    read_only: bool = False
    sticky: bool = False
    access_mode: str = ""
    attachment_mode: str = ""
    mount_options: CSIMountOptions | None = None
    per_alloc: bool = False


class DisconnectStrategy(Wire, frozen=True, kw_only=True):
    lost_after: Duration | None = None
    stop_on_client_after: Duration | None = None
    replace: bool | None = None
    reconcile: str = ""


class ReschedulePolicy(Wire, frozen=True, kw_only=True):
    attempts: int = 0
    interval: Duration = 0
    delay: Duration = 0
    delay_function: str = ""
    max_delay: Duration = 0
    unlimited: bool = False


class EphemeralDisk(Wire, frozen=True, kw_only=True):
    sticky: bool = False
    migrate: bool = False
    size_mb: int = 0


class UpdateStrategy(Wire, frozen=True, kw_only=True):
    stagger: Duration = 0
    max_parallel: int = 0
    health_check: str = ""
    min_healthy_time: Duration = 0
    healthy_deadline: Duration = 0
    progress_deadline: Duration = 0
    canary: int = 0
    auto_revert: bool = False
    auto_promote: bool = False


class MigrateStrategy(Wire, frozen=True, kw_only=True):
    max_parallel: int = 0
    health_check: str = ""
    min_healthy_time: Duration = 0
    healthy_deadline: Duration = 0


class Dependency(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """A condition that must hold before a job or group is placed. This is an extension to Nomad.

    - job, namespace: default to the job's own.
    - group, service: narrow the dependency, and default to all.
    - condition: complete, healthy or running. The default is complete for batch jobs and healthy otherwise.
    - on_failure: fail (the default), run or wait.
    """

    job: str = ""
    namespace: str = ""
    group: str = ""
    service: str = ""
    condition: str = ""
    on_failure: str = ""


class Availability(Wire, frozen=True, kw_only=True):
    """How much of a group must stay up during drains and rebalancing. This is an extension to Nomad.

    `min_up` is a number or a percentage such as "80%". An allocation counts as up after `window`.
    """

    min_up: str = ""
    window: Duration = 0


class TaskGroup(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """A task group. `inputs_version` is an extension: the job version that last deployed changed template inputs."""

    name: str = always(str)
    count: int = always(int)
    constraints: list[Constraint] | None = always(NoneType)
    affinities: list[Affinity] | None = always(NoneType)
    tasks: list[Task] | None = always(NoneType)
    spreads: list[Spread] | None = always(NoneType)
    volumes: dict[str, VolumeRequest] | None = always(NoneType)
    restart_policy: RestartPolicy | None = always(NoneType)
    disconnect: DisconnectStrategy | None = always(NoneType)
    reschedule_policy: ReschedulePolicy | None = always(NoneType)
    ephemeral_disk: EphemeralDisk | None = always(NoneType)
    update: UpdateStrategy | None = always(NoneType)
    migrate: MigrateStrategy | None = always(NoneType)
    networks: list[NetworkResource] | None = always(NoneType)
    meta: dict[str, str] | None = always(NoneType)
    services: list[Service] | None = always(NoneType)
    shutdown_delay: Duration | None = always(NoneType)
    max_run_duration: Duration | None = always(NoneType)
    stop_after_client_disconnect: Duration | None = always(NoneType)
    max_client_disconnect: Duration | None = always(NoneType)
    scaling: ScalingPolicy | None = always(NoneType)
    consul: Consul | None = always(NoneType)
    prevent_reschedule_on_lost: bool = always(bool)
    inputs_version: int = 0
    depends_on: list[Dependency] | None = None
    availability: Availability | None = None
    # Since log format 12. See models/allocations/interruptions.py.
    on_interruption: str | None = None


class MultiregionStrategy(Wire, frozen=True, kw_only=True):
    max_parallel: int | None = None
    on_failure: str | None = None


class MultiregionRegion(Wire, frozen=True, kw_only=True):
    name: str = ""
    count: int | None = None
    datacenters: list[str] | None = None
    node_pool: str = ""
    meta: dict[str, str] | None = None


class MultiregionFailover(Wire, frozen=True, kw_only=True):
    """Failover settings. Other regions take over a region's count once it has been unreachable for `after`."""

    after: Duration = 60_000_000_000


class RegionRollout(Wire, frozen=True, kw_only=True):
    """One registration across all regions. `version` is the local job version, and `counts` are as submitted, by group."""

    id: str = ""
    version: int = 0
    counts: dict[str, int] = msgspec.field(default_factory=dict)


class TakenOver(Wire, frozen=True, kw_only=True):
    """An active failover. `takers` divide the counts of the lost `regions`. `own` and `added` are local counts, by group."""

    regions: list[str] = msgspec.field(default_factory=list)
    takers: list[str] = msgspec.field(default_factory=list)
    own: dict[str, int] = msgspec.field(default_factory=dict)
    added: dict[str, int] = msgspec.field(default_factory=dict)


class Multiregion(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """Multi-region settings. `failover`, `rollout` and `taken_over` are extensions, and servers set the last two."""

    strategy: MultiregionStrategy | None = always(NoneType)
    regions: list[MultiregionRegion] | None = always(NoneType)
    failover: MultiregionFailover | None = None
    rollout: RegionRollout | None = None
    taken_over: TakenOver | None = None

    @property
    def names(self) -> list[str]:
        """The region names, in deployment order."""
        return [region.name for region in self.regions or ()]


class PeriodicConfig(Wire, frozen=True, kw_only=True, omit_defaults=True):
    enabled: bool = always(bool)
    spec: str = always(str)
    specs: list[str] | None = always(NoneType)
    spec_type: str = always(str)
    prohibit_overlap: bool = always(bool)
    time_zone: str = always(str)
    max_running: int = 0


class ParameterizedJobConfig(Wire, frozen=True, kw_only=True, omit_defaults=True):
    payload: str = always(str)
    meta_required: list[str] | None = always(NoneType)
    meta_optional: list[str] | None = always(NoneType)
    max_running: int = 0
    concurrency_key: str = ""


class JobUILink(Wire, frozen=True, kw_only=True):
    label: str = ""
    url: str = ""


class JobUIConfig(Wire, frozen=True, kw_only=True):
    description: str = ""
    links: list[JobUILink] | None = None


class JobVersionTag(Wire, frozen=True, kw_only=True):
    name: str = ""
    description: str = ""
    tagged_time: int = 0


MANUAL_CHANGE_FORMAT = 16


class ManualChange(Wire, frozen=True, kw_only=True):
    """Who created a version of a stack's job outside a release. The action is `edit`, `scale` or `stop`."""

    action: str = ""
    author: str = ""


class Job(Wire, frozen=True, kw_only=True, omit_defaults=True):
    region: str = always(str)
    namespace: str = always(str)
    id: str = always(str)
    name: str = always(str)
    type: str = always(str)
    priority: int = always(int)
    all_at_once: bool = always(bool)
    datacenters: list[str] | None = always(NoneType)
    node_pool: str = always(str)
    constraints: list[Constraint] | None = always(NoneType)
    affinities: list[Affinity] | None = always(NoneType)
    task_groups: list[TaskGroup] | None = always(NoneType)
    update: UpdateStrategy | None = always(NoneType)
    multiregion: Multiregion | None = always(NoneType)
    spreads: list[Spread] | None = always(NoneType)
    periodic: PeriodicConfig | None = always(NoneType)
    parameterized_job: ParameterizedJobConfig | None = always(NoneType)
    reschedule: ReschedulePolicy | None = None
    migrate: MigrateStrategy | None = None
    depends_on: list[Dependency] | None = None
    network_policy: NetworkPolicy | None = None
    meta: dict[str, str] | None = always(NoneType)
    ui: JobUIConfig | None = always(NoneType)
    stop: bool = always(bool)
    parent_id: str = always(str)
    dispatched: bool = always(bool)
    dispatch_idempotency_token: str = always(str)
    payload: bytes | None = always(NoneType)
    consul_namespace: str = always(str)
    vault_namespace: str = always(str)
    nomad_token_id: str = always(str)
    status: str = always(str)
    status_description: str = always(str)
    stable: bool = always(bool)
    version: int = always(int)
    submit_time: int = always(int)
    create_index: int = always(int)
    modify_index: int = always(int)
    job_modify_index: int = always(int)
    version_tag: JobVersionTag | None = always(NoneType)
    # Servers set these on submission, so that neither an upgrade nor a namespace change publishes a blocked route.
    traefik_tags_version: int | None = None
    traefik_default_rule: str | None = None
    # Since log format 14. Only the runs API sets the last two.
    run_policy: RunPolicy | None = None
    run_inputs: list[RunFile] | None = None
    done_indexes: dict[str, list[int]] | None = None
    # Since log format 16. Only the state machine sets it.
    manual_change: ManualChange | None = None


class TaskGroupSummary(Wire, frozen=True, kw_only=True):
    queued: int = 0
    complete: int = 0
    failed: int = 0
    running: int = 0
    starting: int = 0
    lost: int = 0
    unknown: int = 0


class JobChildrenSummary(Wire, frozen=True, kw_only=True):
    pending: int = 0
    running: int = 0
    dead: int = 0


class JobSummary(Wire, frozen=True, kw_only=True):
    job_id: str = ""
    namespace: str = ""
    summary: dict[str, TaskGroupSummary] | None = None
    children: JobChildrenSummary | None = None
    create_index: int = 0
    modify_index: int = 0


class JobListStub(Wire, frozen=True, kw_only=True, omit_defaults=True):
    id: str = always(str)
    parent_id: str = always(str)
    name: str = always(str)
    namespace: str = always(str)
    datacenters: list[str] | None = always(NoneType)
    type: str = always(str)
    priority: int = always(int)
    periodic: bool = always(bool)
    parameterized_job: bool = always(bool)
    stop: bool = always(bool)
    status: str = always(str)
    status_description: str = always(str)
    job_summary: JobSummary | None = always(NoneType)
    create_index: int = always(int)
    modify_index: int = always(int)
    job_modify_index: int = always(int)
    submit_time: int = always(int)
    meta: dict[str, str] | None = None
    multiregion: Multiregion | None = always(NoneType)
    node_pool: str = always(str)
    health: JobHealth | None = None


class JobSubmission(Wire, frozen=True, kw_only=True):
    source: str = ""
    format: str = ""
    variable_flags: dict[str, str] | None = None
    variables: str = ""


class VersionSubmission(JobSubmission, frozen=True, kw_only=True):
    """A job's source, and the version that it belongs to."""

    namespace: str
    job_id: str
    version: int
    job_modify_index: int


class TaskGroupScaleStatus(Wire, frozen=True, kw_only=True):
    desired: int = 0
    placed: int = 0
    running: int = 0
    healthy: int = 0
    unhealthy: int = 0
    events: list[ScalingEvent] | None = None


def find_group(job: Job | None, name: str) -> TaskGroup | None:
    """Return the task group with this name, or None."""
    groups = (job.task_groups if job is not None else None) or ()
    return next((group for group in groups if group.name == name), None)


def done_indexes(job: Job, group: TaskGroup) -> set[int]:
    """Return the indexes that a retry skips, because an earlier attempt completed them."""
    return {index for index in (job.done_indexes or {}).get(group.name, ()) if index < group.count}


def all_services(group: TaskGroup) -> list[Service]:
    """Return a group's own services, followed by those of its tasks."""
    services = list(group.services or ())
    for task in group.tasks or ():
        services += task.services or ()
    return services


def scaling_policies_of(job: Job) -> list[ScalingPolicy]:
    """Return the scaling policies of a job's groups and tasks."""
    policies = []
    for group in job.task_groups or []:
        policies.extend([group.scaling] if group.scaling is not None else [])
        for task in group.tasks or []:
            policies.extend(task.scaling_policies or [])
    return policies


def proxied_services_of(job: Job) -> list[Service]:
    """Return the group and task services that proxies need: those with a `proxy` or `ingress` block, or that use the
    mesh through `connect`. A stopped job has none.
    """
    if job.stop:
        return []
    return [
        service
        for group in job.task_groups or ()
        for service in all_services(group)
        if service.proxy is not None
        or service.sidecar is not None
        or service.ingress is not None
        or service.ingress_gateway is not None
    ]


def is_tagged_for_routing(job: Job) -> bool:
    """Whether a job that is not stopped has services with tags for Traefik or Fabio."""
    return not job.stop and any(
        has_routing_tags(service.tags)
        for group in job.task_groups or ()
        for service in all_services(group)
    )
