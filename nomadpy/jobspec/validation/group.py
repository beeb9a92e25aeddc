"""Validate task groups and their policies."""

from nomadpy.hcl.durations import format_duration, go_quote
from nomadpy.jobspec.availability import availability_errors, availability_warnings
from nomadpy.jobspec.validation.error_list import nested
from nomadpy.jobspec.validation.network import network_errors
from nomadpy.jobspec.validation.placement import affinity_errors, constraint_errors, spread_errors
from nomadpy.jobspec.validation.service import group_service_errors
from nomadpy.jobspec.validation.task import task_errors
from nomadpy.models.allocations import interruptions
from nomadpy.models.allocations.lease import MIN_LEASE_S
from nomadpy.models.autoscaling.scaling import ScalingPolicy
from nomadpy.models.csi.volume import ACCESS_MODES as CSI_ACCESS
from nomadpy.models.jobs.job import (
    DisconnectStrategy,
    Job,
    MigrateStrategy,
    ReschedulePolicy,
    TaskGroup,
    UpdateStrategy,
    VolumeRequest,
)
from nomadpy.models.jobs.task_blocks import RestartPolicy
from nomadpy.runtime.units import SECOND

MIN_RESTART_INTERVAL = 5 * SECOND
MIN_RESCHEDULE_DELAY = SECOND
_CALM_RESCHEDULE_DELAY = 5 * SECOND
MIN_RESCHEDULE_INTERVAL = 15 * SECOND
MIN_DISK_MB = 10
DELAY_FUNCTIONS = ("constant", "exponential", "fibonacci")
RECONCILE = ("best_score", "keep_original", "keep_replacement", "longest_running")
HOST_ACCESS = (
    "single-node-reader-only",
    "single-node-writer",
    "single-node-single-writer",
    "single-node-multi-writer",
)
ATTACHMENTS = ("file-system", "block-device")


def group_errors(group: TaskGroup, job: Job) -> list[str]:
    """Return a task group's validation errors."""
    problems = _shape(group)
    problems += _disconnect_errors(group, job.type)
    for number, constraint in enumerate(group.constraints or [], 1):
        problems += nested(f"Constraint {number} validation failed", constraint_errors(constraint))
    problems += _weights(group, job.type)
    problems += _policies(group, job.type)
    problems += _names(group)
    problems += _deployed_templates(group, job.type)
    for name, volume in sorted((group.volumes or {}).items()):
        heading = f"Task group volume validation for {name} failed"
        problems += nested(heading, _volume_errors(volume, group))
    problems += nested("Task group network validation failed", network_errors(group))
    problems += nested("Task group service validation failed", group_service_errors(group))
    if group.scaling is not None:
        heading = "Task group scaling policy validation failed"
        problems += nested(heading, scaling_errors(group.scaling, group.count))
    problems += _tasks(group, job.type)
    return problems


def group_warnings(group: TaskGroup) -> list[str]:
    """Return warnings about valid but probably unintended group settings."""
    notes: list[str] = []
    update = group.update
    if update is not None:
        if update.max_parallel > group.count > 1:
            notes.append(
                f"Update max parallel count is greater than task group count ({update.max_parallel} > {group.count}). "
                "A destructive change would result in the simultaneous replacement of all allocations."
            )
        if group.count > 1 and update.canary and update.canary > group.count:
            notes.append(
                f"Update canary count is greater than task group count ({update.canary} > {group.count})"
            )
    notes += availability_warnings(group)
    policy = group.reschedule_policy
    if (
        policy
        and policy.unlimited
        and MIN_RESCHEDULE_DELAY <= policy.delay < _CALM_RESCHEDULE_DELAY
    ):
        notes.append(
            "With unlimited attempts and a reschedule delay under 5s, a task that cannot start keeps the scheduler busy"
        )
    lease_ns = group.disconnect.stop_on_client_after if group.disconnect else None
    if lease_ns and 0 < lease_ns / 1e9 < MIN_LEASE_S:
        notes.append(
            f"stop_on_client_after is below the minimum, so {MIN_LEASE_S:g}s applies. "
            'A number without a unit is in nanoseconds; use a duration such as "2m"'
        )
    if group.max_client_disconnect is not None:
        notes.append("max_client_disconnect will be deprecated favor of disconnect.lost_after")
    if group.stop_after_client_disconnect is not None:
        notes.append(
            "stop_after_client_disconnect will be deprecated favor of disconnect.stop_on_client_after"
        )
    if group.prevent_reschedule_on_lost:
        notes.append("prevent_reschedule_on_lost will be deprecated favor of disconnect.replace")
    if any(network.mbits for network in group.networks or []):
        notes.append(
            "mbits has been deprecated as of Nomad 0.12.0. Please remove mbits from the network block"
        )
    return notes


def scaling_errors(policy: ScalingPolicy, count: int) -> list[str]:
    """Validate a group's scaling policy. Rejected scaling requests use the same messages."""
    problems: list[str] = []
    if policy.type != "horizontal":
        problems.append(f"scaling policy type {go_quote(policy.type)} is not valid")
    if policy.max < 0:
        problems.append("maximum count must be specified and non-negative")
    elif policy.max < policy.min:
        problems.append("maximum count must not be less than minimum count")
    if policy.min < 0:
        problems.append("minimum count must be specified and non-negative")
    if 0 <= policy.max < count:
        problems.append("task group count must not be greater than maximum count in scaling policy")
    if policy.min > count:
        problems.append("task group count must not be less than minimum count in scaling policy")
    return problems


def _shape(group: TaskGroup) -> list[str]:
    problems: list[str] = []
    if not group.name:
        problems.append("Missing task group name")
    elif "\0" in group.name:
        problems.append("Task group name contains null character")
    if group.count < 0:
        problems.append("Task group count can't be negative")
    if not group.tasks:
        problems.append("Missing tasks for task group")
    elif all(task.lifecycle is not None for task in group.tasks):
        problems.append("Task group must have a main task; remove the lifecycle block from one")
    if group.max_run_duration is not None and group.max_run_duration < 0:
        problems.append("max_run_duration cannot be negative")
    return problems


def _disconnect_errors(group: TaskGroup, job_type: str) -> list[str]:
    problems: list[str] = []
    lost, stop = group.max_client_disconnect, group.stop_after_client_disconnect
    if lost is not None and stop is not None:
        problems.append(
            "Task group cannot be configured with both max_client_disconnect and stop_after_client_disconnect"
        )
    if lost is not None and lost < 0:
        problems.append("max_client_disconnect cannot be negative")
    strategy = group.disconnect
    if strategy is None:
        return problems
    if lost is not None and strategy.lost_after is not None:
        problems.append("using both lost_after and max_client_disconnect is not allowed")
    if stop is not None and strategy.stop_on_client_after is not None:
        problems.append(
            "using both stop_after_client_disconnect and stop_on_client_after is not allowed"
        )
    if group.prevent_reschedule_on_lost and strategy.replace is not None:
        problems.append("using both prevent_reschedule_on_lost and replace is not allowed")
    return problems + _strategy_errors(strategy, job_type)


def _strategy_errors(strategy: DisconnectStrategy, job_type: str) -> list[str]:
    problems: list[str] = []
    if strategy.lost_after is not None and strategy.lost_after < 0:
        problems.append("disconnect: lost_after cannot be a negative duration")
    after = strategy.stop_on_client_after
    if after is not None:
        if after < 0:
            problems.append("disconnect: stop_on_client_after cannot be a negative duration")
        if job_type not in ("service", "batch"):
            problems.append(
                "disconnect: stop_on_client_after can only be set in batch and service jobs"
            )
        if strategy.lost_after:
            problems.append(
                "disconnect: stop_on_client_after and lost_after cannot be used together"
            )
    if strategy.reconcile not in ("", *RECONCILE):
        problems.append(f"disconnect: reconcile option {go_quote(strategy.reconcile)} is invalid")
    return problems


def _weights(group: TaskGroup, job_type: str) -> list[str]:
    if job_type == "system":
        problems = ["System jobs may not have an affinity block"] if group.affinities else []
        return problems + (["System jobs may not have a spread block"] if group.spreads else [])
    problems = []
    for number, affinity in enumerate(group.affinities or [], 1):
        problems += nested(f"Affinity {number} validation failed", affinity_errors(affinity))
    for number, spread in enumerate(group.spreads or [], 1):
        problems += nested(f"Spread {number} validation failed", spread_errors(spread))
    return problems


def _deployed_templates(group: TaskGroup, job_type: str) -> list[str]:
    """A template that rolls out changes as a deployment requires a group with deployments."""
    update = group.update
    if job_type in ("service", "system") and update is not None and update.max_parallel > 0:
        return []
    return [
        f'Task {task.name}: {kind} change_mode "deploy" requires a service or '
        "system job with max_parallel greater than 0 in its update block"
        for task in group.tasks or []
        for kind, blocks in (("template", task.templates), ("secret", task.secrets))
        if any(block.change_mode == "deploy" for block in blocks or ())
    ]


def _policies(group: TaskGroup, job_type: str) -> list[str]:
    problems: list[str] = []
    if group.restart_policy is None:
        problems.append(f"Task Group {group.name} should have a restart policy")
    else:
        problems += restart_errors(group.restart_policy)
    if job_type in ("system", "sysbatch"):
        if group.reschedule_policy is not None:
            problems.append("System or sysbatch jobs should not have a reschedule policy")
    elif group.reschedule_policy is None:
        problems.append(f"Task Group {group.name} should have a reschedule policy")
    else:
        problems += _reschedule_errors(group.reschedule_policy)
    if group.ephemeral_disk is None:
        problems.append(f"Task Group {group.name} should have an ephemeral disk object")
    elif group.ephemeral_disk.size_mb < MIN_DISK_MB:
        problems.append(
            f"minimum DiskMB value is {MIN_DISK_MB}; got {group.ephemeral_disk.size_mb}"
        )
    if group.update is not None:
        if job_type not in ("service", "system"):
            problems.append(f"Job type {go_quote(job_type)} does not allow update block")
        problems += _update_errors(group.update)
    if group.migrate is not None:
        if job_type == "service":
            problems += _migrate_errors(group.migrate)
        else:
            problems.append(f"Job type {go_quote(job_type)} does not allow migrate block")
    if group.availability is not None:
        problems += availability_errors(group.availability, job_type)
    return problems + _interruption_errors(group.on_interruption, job_type)


def _interruption_errors(policy: str | None, job_type: str) -> list[str]:
    if policy is None:
        return []
    if policy not in interruptions.POLICIES:
        return [f'on_interruption must be "restart", "recover" or "fail", not {go_quote(policy)}']
    if job_type not in ("service", "batch"):
        return ["on_interruption can only be set in service and batch jobs"]
    return []


def restart_errors(policy: RestartPolicy) -> list[str]:
    """Validate a group's or task's restart policy."""
    problems: list[str] = []
    if policy.mode not in ("delay", "fail"):
        problems.append(f"Unsupported restart mode: {go_quote(policy.mode)}")
    if policy.attempts == 0 and policy.mode != "fail":
        problems.append(
            f"Restart policy {go_quote(policy.mode)} with {policy.attempts} attempts is ambiguous"
        )
    if policy.interval < MIN_RESTART_INTERVAL:
        problems.append(
            f"Interval can not be less than {format_duration(MIN_RESTART_INTERVAL)} (got {format_duration(policy.interval)})"
        )
    if policy.attempts * policy.delay > policy.interval:
        problems.append(
            f"Restart policy can't restart the TaskGroup {policy.attempts} times in an interval of "
            f"{format_duration(policy.interval)} with a delay of {format_duration(policy.delay)}"
        )
    return problems


def _reschedule_errors(policy: ReschedulePolicy) -> list[str]:
    if policy.attempts <= 0 and not policy.unlimited:
        return []
    problems: list[str] = []
    if policy.attempts > 0:
        if policy.interval <= 0:
            problems.append("Interval must be a non zero value if Attempts > 0")
        if policy.unlimited:
            problems.append(
                f"Reschedule Policy with Attempts = {policy.attempts}, Interval = {format_duration(policy.interval)}, "
                "and Unlimited = true is ambiguous"
            )
    is_valid = True
    min_delay = format_duration(MIN_RESCHEDULE_DELAY)
    if policy.delay < MIN_RESCHEDULE_DELAY:
        problems.append(
            f"Delay cannot be less than {min_delay} (got {format_duration(policy.delay)})"
        )
        is_valid = False
    if policy.delay_function not in DELAY_FUNCTIONS:
        known = " ".join(go_quote(name) for name in DELAY_FUNCTIONS)
        problems.append(
            f"Invalid delay function {go_quote(policy.delay_function)}, must be one of [{known}]"
        )
        is_valid = False
    if policy.delay_function != "constant":
        if policy.max_delay < MIN_RESCHEDULE_DELAY:
            problems.append(
                f"Max Delay cannot be less than {min_delay} (got {format_duration(policy.max_delay)})"
            )
            is_valid = False
        if policy.max_delay < policy.delay:
            problems.append(
                f"Max Delay cannot be less than Delay {format_duration(policy.delay)} (got {format_duration(policy.max_delay)})"
            )
            is_valid = False
    if not policy.unlimited:
        if policy.interval < MIN_RESCHEDULE_INTERVAL:
            problems.append(
                f"Interval cannot be less than {format_duration(MIN_RESCHEDULE_INTERVAL)} (got {format_duration(policy.interval)})"
            )
        if is_valid:
            problems += _attempts_fit(policy)
    return problems


def _attempts_fit(policy: ReschedulePolicy) -> list[str]:
    """Check that all attempts and their delays fit in the interval."""
    needed, allowed = 0, 0
    delay, following = policy.delay, policy.delay
    for attempt in range(policy.attempts):
        capped = delay if policy.delay_function == "constant" else min(delay, policy.max_delay)
        needed += capped
        if needed <= policy.interval:
            allowed = attempt + 1
        if policy.delay_function == "exponential":
            delay *= 2
        elif policy.delay_function == "fibonacci":
            delay, following = following, delay + following
        # The delay is constant once it reaches the ceiling, so the remaining attempts need no iteration.
        if policy.delay_function == "constant" or delay >= policy.max_delay:
            rest = policy.attempts - attempt - 1
            step = policy.delay if policy.delay_function == "constant" else policy.max_delay
            fitting = max(0, policy.interval - needed) // step if needed <= policy.interval else 0
            allowed += min(rest, fitting)
            needed += rest * step
            break
    if needed <= policy.interval:
        return []
    ceiling = (
        ""
        if policy.delay_function == "constant"
        else f", and delay ceiling {format_duration(policy.max_delay)}"
    )
    return [
        f"Nomad can only make {allowed} attempts in {format_duration(policy.interval)} with initial delay "
        f"{format_duration(policy.delay)}, delay function {go_quote(policy.delay_function)}{ceiling}",
        f"Set the interval to at least {format_duration(needed)} to accommodate {policy.attempts} attempts",
    ]


def _update_errors(update: UpdateStrategy) -> list[str]:
    problems: list[str] = []
    if update.health_check not in ("checks", "task_states", "manual"):
        problems.append(f"Invalid health check given: {go_quote(update.health_check)}")
    if update.max_parallel < 0:
        problems.append(f"Max parallel can not be less than zero: {update.max_parallel} < 0")
    if update.canary < 0:
        problems.append(f"Canary count can not be less than zero: {update.canary} < 0")
    if update.canary == 0 and update.auto_promote:
        problems.append("Auto Promote requires a Canary count greater than zero")
    healthy, deadline = update.min_healthy_time, update.healthy_deadline
    progress = update.progress_deadline
    if healthy < 0:
        problems.append(
            f"Minimum healthy time may not be less than zero: {format_duration(healthy)}"
        )
    if deadline <= 0:
        problems.append(f"Healthy deadline must be greater than zero: {format_duration(deadline)}")
    if progress < 0:
        problems.append(f"Progress deadline must be zero or greater: {format_duration(progress)}")
    if healthy >= deadline:
        problems.append(
            "Minimum healthy time must be less than healthy deadline: "
            f"{format_duration(healthy)} > {format_duration(deadline)}"
        )
    if progress != 0 and deadline >= progress:
        problems.append(
            "Healthy deadline must be less than progress deadline: "
            f"{format_duration(deadline)} > {format_duration(progress)}"
        )
    if update.stagger <= 0:
        problems.append(f"Stagger must be greater than zero: {format_duration(update.stagger)}")
    return problems


def _migrate_errors(migrate: MigrateStrategy) -> list[str]:
    problems: list[str] = []
    if migrate.max_parallel < 0:
        problems.append(f"MaxParallel must be >= 0 but found {migrate.max_parallel}")
    if migrate.health_check == "" and migrate.max_parallel > 0:
        problems.append("Missing HealthCheck")
    elif migrate.health_check not in ("", "checks", "task_states"):
        problems.append(f"Invalid HealthCheck: {go_quote(migrate.health_check)}")
    if migrate.min_healthy_time < 0:
        problems.append(
            f"MinHealthyTime is {format_duration(migrate.min_healthy_time)} and must be >= 0"
        )
    if migrate.healthy_deadline < 0:
        problems.append(
            f"HealthyDeadline is {format_duration(migrate.healthy_deadline)} and must be >= 0"
        )
    if migrate.min_healthy_time > migrate.healthy_deadline:
        problems.append("MinHealthyTime must be less than HealthyDeadline")
    return problems


def _names(group: TaskGroup) -> list[str]:
    problems: list[str] = []
    seen: dict[str, int] = {}
    for number, task in enumerate(group.tasks or [], 1):
        if not task.name:
            problems.append(f"Task {number} missing name")
        elif task.name in seen:
            problems.append(f"Task {number} redefines '{task.name}' from task {seen[task.name]}")
        else:
            seen[task.name] = number
    if sum(task.leader for task in group.tasks or []) > 1:
        problems.append("Only one task may be marked as leader")
    return problems


def _tasks(group: TaskGroup, job_type: str) -> list[str]:
    problems: list[str] = []
    for task in group.tasks or []:
        for number, mount in enumerate(task.volume_mounts or []):
            if not mount.volume:
                problems.append(
                    f"Task {task.name} has a volume mount ({number}) referencing an empty volume"
                )
            elif mount.volume not in (group.volumes or {}):
                problems.append(
                    f"Task {task.name} has a volume mount ({number}) referencing undefined volume {mount.volume}"
                )
        problems += nested(
            f"Task {task.name} validation failed", task_errors(task, group, job_type)
        )
    return problems


def _volume_errors(volume: VolumeRequest, group: TaskGroup) -> list[str]:
    problems: list[str] = []
    if not volume.source:
        problems.append("volume has an empty source")
    if volume.attachment_mode not in ("", *ATTACHMENTS):
        problems.append(f"invalid attachment mode: {go_quote(volume.attachment_mode)}")
    if volume.type == "host":
        if volume.access_mode not in ("", *HOST_ACCESS):
            problems.append(f"volume has an unknown access mode: {go_quote(volume.access_mode)}")
        if volume.mount_options is not None:
            problems.append("host volumes cannot have mount options")
        if volume.per_alloc and volume.sticky:
            problems.append("volume cannot be per_alloc and sticky")
    elif volume.type == "csi":
        problems += _csi_errors(volume, group)
    else:
        problems.append(f"volume has unrecognized type {volume.type}")
    canaries = group.update.canary if group.update else 0
    if volume.per_alloc and canaries > 0:
        problems.append("volume cannot be per_alloc when canaries are in use")
    return problems


def _csi_errors(volume: VolumeRequest, group: TaskGroup) -> list[str]:
    problems: list[str] = []
    if not volume.attachment_mode:
        problems.append("CSI volumes must have an attachment mode")
    if not volume.access_mode:
        problems.append("CSI volumes must have an access mode")
    elif volume.access_mode not in CSI_ACCESS:
        problems.append(f"volume has an unknown access mode: {go_quote(volume.access_mode)}")
    elif volume.access_mode.endswith("reader-only") and not volume.read_only:
        problems.append("volume with read-only access mode must be read-only")
    elif (
        volume.access_mode in ("single-node-writer", "multi-node-single-writer")
        and group.count > 1
        and not volume.per_alloc
        and not volume.read_only
    ):
        problems.append(
            "volume with single-writer access cannot be used by a group with count > 1 unless it is per_alloc"
        )
    return problems
