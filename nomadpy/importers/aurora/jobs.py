"""Read Aurora's jobs: each becomes the job ROLE-ENVIRONMENT-NAME, and each of its processes a task."""

from __future__ import annotations

import itertools
import math
from graphlib import CycleError, TopologicalSorter

from nomadpy.importers import mesos
from nomadpy.importers.aurora.syntax import names_of
from nomadpy.importers.aurora.templates import Filler
from nomadpy.importers.aurora.values import Budget
from nomadpy.importers.docker import SHELL
from nomadpy.importers.inputs import Inputs
from nomadpy.importers.model import (
    MIB,
    Check,
    Container,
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
from nomadpy.importers.start_order import held_back, late_start

REASONS = {
    "cluster": "jobs run on the nodes of this cluster",
    "lifecycle": "tasks are stopped by a signal, not by a request",
    "logger": "logs stay on the node, for `nomadpy alloc logs`",
    "max_per_shard_failures max_total_failures": "an update fails when no instance becomes healthy in time",
    "expected_response expected_response_code": "a check passes with any status below 400",
    "coordinator_url": "drains ask no coordinator; use a count or a percentage",
    "partition_policy": "give the group a disconnect block",
    "health_check_config": "the job has neither a port called health nor a shell command to check",
}
TIERS = {"preferred": 70, "preemptible": 40, "revocable": 20}
"""As priorities. A job may evict those that are at least 10 below it."""
SANDBOX = "/alloc/data"
_MOST_BYTES = 2**50


def read(inputs: Inputs) -> list[Workload]:
    """Each file is read on its own, with those that it includes."""
    found = []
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
            found.append(_workload(spec, filler.ports))
    return found


def _workload(spec: Field, ports: list[str]) -> Workload:
    task = spec["task"]
    containers = _processes(spec)
    name = spec["name"].text(task["name"].text())
    group = Group(
        slug(name),
        containers,
        count=spec["instances"].integer(1),
        network="host",
        ports={label: Port() for label in ports},
        disk_mb=task["resources"]["disk"].number(most=_MOST_BYTES) / MIB,
        meta={one["key"].required(): one["value"].text() for one in spec["metadata"]},
    )
    if spec["contact"]:
        group.meta["contact"] = spec["contact"].text()
    job_id = slug(spec["role"].required(), spec["environment"].text("devel"), name)
    workload = Workload(job_id, spec, [group], priority=_priority(spec))
    if spec["service"].flag():
        group.update = _update(spec["update_config"])
        _guard(spec["sla_policy"], group)
    else:
        _runs_to_its_end(spec, workload)
    _constraints(spec["constraints"], group)
    _announce(spec["announce"], workload.id, group)
    _health(spec["health_check_config"], group)
    return workload


def _priority(spec: Field) -> int:
    usual = TIERS["preferred" if spec["production"].flag() else "preemptible"]
    within = spec["priority"].integer()
    if within:
        spec["priority"].differs("it orders jobs within the tier up to 9, and evicts none of them")
    return spec["tier"].choice(TIERS, usual) + min(within, 9)


def _runs_to_its_end(spec: Field, workload: Workload) -> None:
    workload.type, group = "batch", workload.groups[0]
    failures = spec["max_task_failures"].integer(1, least=-1)
    if failures > 0:
        group.restart, group.reschedules = Restart(0), failures - 1
    if schedule := spec["cron_schedule"].text():
        workload.schedule = Schedule(schedule, overlap=False)
        policy = spec["cron_collision_policy"]
        if policy.choice({"KILL_EXISTING": True, "CANCEL_NEW": False, "RUN_OVERLAP": False}, True):
            (policy or spec["cron_schedule"]).differs(
                "a launch that still runs is not killed: the new one is left out"
            )


def _processes(spec: Field) -> list[Container]:
    task = spec["task"]
    processes = {one["name"].required(): one for one in task["processes"]}
    if not processes or len(processes) < len(list(task["processes"])):
        raise task["processes"].error("needs processes with different names")
    containers = {name: _container(one, spec) for name, one in processes.items()}
    ordered = _in_order(task, containers, service=spec["service"].flag())
    main = [one for one in ordered if not one.stage]
    if not main:
        raise task["processes"].error("needs a process that is neither ephemeral nor final")
    resources = task["resources"]
    main[0].gpus = resources["gpu"].integer()
    memory_mb = resources["ram"].number(most=_MOST_BYTES) / MIB
    for one in ordered:
        sharing = _sharing(one, ordered)
        one.cores = resources["cpu"].number() / sharing
        one.memory_mb, one.memory_limit_mb = memory_mb / sharing, memory_mb
        if sharing > 1 and not one.image:
            resources["ram"].differs(
                "processes have equal parts of it, unless the cluster allows oversubscription"
            )
    lasting = [
        one
        for name, one in containers.items()
        if one.sidecar and not processes[name]["ephemeral"].flag()
    ]
    if len(main + lasting) > 1 and spec["service"].flag():
        task["processes"].differs(
            "each process that no other one follows is restarted when it ends"
        )
    return ordered


def _sharing(process: Container, processes: list[Container]) -> float:
    """By what the task's resources are divided for a process.

    Stages do not run together, so each has all that the sidecars of the first stage leave.
    """
    together = sum(one.sidecar or not one.stage for one in processes)
    if process.sidecar or not process.stage:
        return together
    early = sum(one.sidecar and one.stage == "prestart" for one in processes)
    peers = sum(one.stage == process.stage and not one.sidecar for one in processes)
    return peers * together / (together - early)


def _container(process: Field, spec: Field) -> Container:
    docker = spec["container"]["docker"] or spec["container"]
    image = docker["image"]
    name = (
        image.text()
        if image.is_text or not image
        else f"{image['name'].required()}:{image['tag'].required()}"
    )
    container = Container(
        slug(process["name"].text()),
        name,
        # Aurora runs bash, which an image may lack.
        entrypoint=SHELL if name else ["/bin/bash", "-c"],
        args=[process["cmdline"].required()],
        work_dir=SANDBOX,
    )
    mesos.add_parameters(docker["parameters"], container)
    for volume in docker["volumes"]:
        mesos.add_host_volume(volume, container, ("host_path", "container_path"))
    if process["final"].flag():
        container.stage, container.restart = "poststop", Restart(0)
    elif process["ephemeral"].flag():
        container.stage, container.sidecar, container.restart = "poststart", True, Restart()
    process.accept(daemon="false")
    if container.sidecar or spec["service"].flag():
        process.accept(daemon="true")
    if process["max_failures"]:
        failures = process["max_failures"].integer()
        container.restart = Restart(
            failures - 1 if failures else None, process["min_duration"].number(5)
        )
    return container


def _in_order(task: Field, containers: dict[str, Container], *, service: bool) -> list[Container]:
    """A process that another one follows becomes a prestart task."""
    orders = [one["order"].texts() for one in task["constraints"]]
    if task["sequential"].flag():
        orders.append([name for name, one in containers.items() if not one.stage])
    needs: dict[str, list[str]] = {name: [] for name in containers}
    for first, second in (pair for order in orders for pair in itertools.pairwise(order)):
        if unknown := [one for one in (first, second) if one not in containers]:
            raise task["constraints"].error(
                f'name "{unknown[0]}", which is not a process of the task'
            )
        if containers[first].stage.startswith("post") or containers[second].stage == "poststop":
            task["constraints"].differs(
                "final and ephemeral processes have no order among themselves"
            )
            continue
        needs[second].append(first)
        containers[first].stage = "prestart"
    try:
        ordered = [containers[name] for name in TopologicalSorter(needs).static_order()]
    except CycleError as cause:
        raise task["constraints"].error(
            f"lead in a circle: {' -> '.join(cause.args[1])}"
        ) from cause
    _start_early(task, containers, held_back(containers, needs), service=service)
    for name, one in containers.items():
        if one.stage == "prestart":
            one.after = [containers[other].name for other in needs[name]]
    return ordered


def _start_early(
    task: Field, containers: dict[str, Container], late: dict[str, set[str]], *, service: bool
) -> None:
    """Make prestart sidecars of the processes that are held back, or report them.

    A sidecar is restarted when it ends and killed after the main tasks, so it cannot stand for a process that runs once.
    """
    processes = {one["name"].text(): one for one in task["processes"]}
    for name, others in late.items():
        container = containers[name]
        main_remains = any(not one.stage and one is not container for one in containers.values())
        if container.sidecar or (service and main_remains):
            container.stage, container.sidecar = "prestart", True
        else:
            advice = "; with ephemeral=True it starts without waiting" if main_remains else ""
            processes[name].differs(late_start(others) + advice)


def _update(config: Field) -> Update:
    return Update(
        (config["update_strategy"]["batch_size"] or config["batch_size"]).integer(1),
        healthy_s=config["watch_secs"].number(45),
        revert=config["rollback_on_failure"].flag(True),
    )


def _guard(policy: Field, group: Group) -> None:
    if percent := policy["percentage"].number(most=100):
        group.min_up = f"{math.ceil(percent)}%"
    elif count := policy["count"].integer():
        group.min_up = str(count)
    if group.min_up:
        group.min_up_window_s = policy["duration_secs"].number()


def _constraints(constraints: Field, group: Group) -> None:
    for name, value in constraints.mapping().items():
        attribute = mesos.attribute(name)
        values = [one.strip() for one in value.removeprefix("!").split(",")]
        if value.startswith("limit:"):
            group.rules.append(
                Rule(attribute, "distinct_property", value.removeprefix("limit:").strip())
            )
        elif value.startswith("!"):
            group.rules += [Rule(attribute, "!=", one) for one in values]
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
    check.grace_s = config["initial_interval_secs"].number(15)
    check.failures = config["max_consecutive_failures"].integer() + 1
    next(one for one in group.containers if not one.stage).checks.append(check)
