"""Import Aurora jobs. Each becomes a job named ROLE-ENVIRONMENT-NAME, with one task per process."""

import math

from nomadpy.importers import mesos
from nomadpy.importers.aurora.processes import MAX_BYTES, main_process, read_processes
from nomadpy.importers.aurora.syntax import names_of
from nomadpy.importers.aurora.templates import Filler
from nomadpy.importers.aurora.values import Budget
from nomadpy.importers.check_delay import capped_delay_s
from nomadpy.importers.docker import SHELL
from nomadpy.importers.inputs import Inputs
from nomadpy.importers.model import (
    MIB,
    Check,
    Endpoint,
    Group,
    Port,
    Restart,
    Rule,
    Schedule,
    Update,
    Workload,
    identifier,
    one_of,
    slug,
)
from nomadpy.importers.source import Field

REASONS = {
    "lifecycle": "tasks are stopped with a signal, not an HTTP request",
    "expected_response expected_response_code": "a check passes with any status below 400",
    "coordinator_url": "drains do not consult a coordinator; use a count or a percentage",
    "health_check_config": "the job has no port named health and no shell command to check",
}
HARMLESS = {
    "cluster": "jobs run on this cluster's nodes",
    "logger": "logs are stored on the node; read them with `nomadpy alloc logs`",
    "max_per_shard_failures max_total_failures": "an update fails when no instance becomes healthy in time",
    "batch_sizes autopause_after_batch": "all batches of an update have the same size, and it does not pause",
    "partition_policy": "add a disconnect block to the group",
}
TIERS = {"preferred": 70, "preemptible": 40, "revocable": 20}
"""Priorities for Aurora's tiers. A job can preempt jobs whose priority is at least 10 lower."""


def read(inputs: Inputs) -> list[Workload]:
    """Evaluate each file independently, along with its includes."""
    workloads = []
    for path in inputs.paths:
        budget = Budget()
        jobs = names_of(inputs, path, budget).get("jobs")
        if not isinstance(jobs, list | tuple):
            raise Field(None, path, 0, "jobs").error("must be a list of jobs")
        for at, job in enumerate(jobs):
            filler, spec = Filler(budget), Field(None, path, 0, f"jobs[{at}]")
            try:
                inputs.reported.append(filler.fill(spec, job))
            except ValueError as cause:
                raise spec.error(f"is too large: {cause}") from cause
            workloads.append(_workload(spec, filler.ports))
    return workloads


def _workload(spec: Field, ports: list[str]) -> Workload:
    task = spec["task"]
    containers = read_processes(spec)
    name = spec["name"].text(task["name"].text())
    group = Group(
        slug(name),
        containers,
        count=spec["instances"].integer(1),
        network="host",
        ports={label: Port() for label in ports},
        disk_mb=task["resources"]["disk"].number(most=MAX_BYTES) / MIB,
        meta={entry["key"].required(): entry["value"].text() for entry in spec["metadata"]},
    )
    if spec["contact"]:
        group.meta["contact"] = spec["contact"].text()
    job_id = slug(spec["role"].required(), spec["environment"].text("devel"), name)
    workload = Workload(job_id, spec, [group], priority=_priority(spec))
    if spec["service"].flag():
        group.update = _update(spec["update_config"])
        _add_sla_policy(spec["sla_policy"], group)
    else:
        _configure_batch(spec, workload)
    _constraints(spec["constraints"], group)
    _announce(spec["announce"], workload.id, group)
    _health(spec["health_check_config"], group)
    return workload


def _priority(spec: Field) -> int:
    default = TIERS["preferred" if spec["production"].flag() else "preemptible"]
    job_priority = spec["priority"].integer()
    if job_priority:
        spec["priority"].differs(
            "it ranks jobs within their tier (capped at 9) but does not cause preemption within the tier"
        )
    return spec["tier"].choice(TIERS, default) + min(job_priority, 9)


def _configure_batch(spec: Field, workload: Workload) -> None:
    workload.type, group = "batch", workload.groups[0]
    failures = spec["max_task_failures"].integer(1, least=-1)
    if failures > 0:
        group.restart, group.reschedules = Restart(0), failures - 1
    if schedule := spec["cron_schedule"].text():
        workload.schedule = Schedule(schedule, overlap=False)
        policy = spec["cron_collision_policy"]
        if policy.choice({"KILL_EXISTING": True, "CANCEL_NEW": False, "RUN_OVERLAP": False}, True):
            (policy or spec["cron_schedule"]).blocks(
                "a launch that is still running is not killed, and the new launch is skipped; "
                "set cron_collision_policy to CANCEL_NEW"
            )


def _update(config: Field) -> Update:
    return Update(
        (config["update_strategy"]["batch_size"] or config["batch_size"]).integer(1),
        healthy_s=config["watch_secs"].number(45),
        revert=config["rollback_on_failure"].flag(True),
    )


def _add_sla_policy(policy: Field, group: Group) -> None:
    if percent := policy["percentage"].number(most=100):
        group.min_up = f"{math.ceil(percent)}%"
    elif count := policy["count"].integer():
        group.min_up = str(count)
    if group.min_up:
        group.min_up_window_s = policy["duration_secs"].number()


def _constraints(constraints: Field, group: Group) -> None:
    for name, value in constraints.mapping().items():
        attribute = mesos.attribute(name)
        values = [item.strip() for item in value.removeprefix("!").split(",")]
        if value.startswith("limit:"):
            group.rules.append(
                Rule(attribute, "distinct_property", value.removeprefix("limit:").strip())
            )
        elif value.startswith("!"):
            group.rules += [Rule(attribute, "!=", item) for item in values]
        else:
            group.rules.append(one_of(attribute, values))


def _announce(announce: Field, name: str, group: Group) -> None:
    if not announce:
        return
    primary = announce["primary_port"].text("http")
    announce["portmap"].accept(aurora=primary)
    for label, target in announce["portmap"].entries().items():
        if str(target.value).isdecimal():
            group.ports[identifier(label)] = Port(static=target.port())
    group.ports.setdefault(identifier(primary), Port())
    group.endpoints.append(Endpoint(name, identifier(primary)))


def _health(config: Field, group: Group) -> None:
    if "health" not in group.ports and not {"health_checker", "shell_command"} & set(
        config.entries()
    ):
        return
    checker = config["health_checker"]
    if command := (checker["shell"]["shell_command"] or config["shell_command"]).text():
        check = Check("script", command=[*SHELL, command])
    elif "health" in group.ports:
        check = Check(
            "http", "health", (checker["http"]["endpoint"] or config["endpoint"]).text("/health")
        )
    else:
        config.skip(REASONS["health_check_config"])
        return
    check.interval_s = config["interval_secs"].number(10)
    check.timeout_s = config["timeout_secs"].number(1)
    check.successes = config["min_consecutive_successes"].integer(1)
    check.fails_update = True
    check.grace_s = config["initial_interval_secs"].number(15)
    check.start_period_s = capped_delay_s(check.grace_s, config)
    check.failures = config["max_consecutive_failures"].integer() + 1
    main_process(group.containers).checks.append(check)
