"""Convert an Aurora task's processes to tasks, preserving their order and dividing the resources among them."""

import itertools
from graphlib import CycleError, TopologicalSorter

from nomadpy.importers import mesos
from nomadpy.importers.docker import SHELL
from nomadpy.importers.model import (
    MIB,
    Container,
    Restart,
    slug,
)
from nomadpy.importers.source import Field
from nomadpy.importers.start_order import held_back, late_start

SANDBOX = "/alloc/data"
_PROFILE = "[ -f .thermos_profile ] && . ./.thermos_profile; "
"""Thermos sources this file before each process."""
MAX_BYTES = 2**50
ALL_DONE = "all_done"
"""The main task for a group whose processes are all prestart tasks. Process task names never contain underscores."""


def read_processes(spec: Field) -> list[Container]:
    """Return a job's tasks in dependency order."""
    task = spec["task"]
    processes = {proc["name"].required(): proc for proc in task["processes"]}
    if not processes or len(processes) < len(list(task["processes"])):
        raise task["processes"].error("must have unique process names")
    containers = {name: _container(proc, spec) for name, proc in processes.items()}
    ordered = _in_order(task, containers, service=spec["service"].flag())
    main = [proc for proc in ordered if not proc.stage]
    if not main:
        raise task["processes"].error(
            "must have at least one process that is neither ephemeral nor final"
        )
    resources = task["resources"]
    main_process(ordered).gpus = resources["gpu"].integer()
    memory_mb = resources["ram"].number(most=MAX_BYTES) / MIB
    for proc in ordered:
        sharing = _resource_divisor(proc, ordered)
        proc.cores = resources["cpu"].number() / sharing
        proc.memory_mb, proc.memory_limit_mb = memory_mb / sharing, memory_mb
        if sharing > 1 and not proc.image:
            resources["ram"].differs(
                "memory is split evenly among the processes unless the cluster allows oversubscription"
            )
    long_running = [
        proc
        for name, proc in containers.items()
        if proc.sidecar and not processes[name]["ephemeral"].flag()
    ]
    if len(main + long_running) > 1 and spec["service"].flag():
        task["processes"].differs("each process that has no successor is restarted when it exits")
    return ordered


def main_process(processes: list[Container]) -> Container:
    """Return the process that gets the GPUs and the health check: the first one without a successor."""
    main = next(proc for proc in processes if not proc.stage)
    if main.name != ALL_DONE:
        return main
    followed = {name for proc in processes if not proc.sidecar for name in proc.after}
    return next(
        proc
        for proc in processes
        if proc.stage == "prestart" and not proc.sidecar and proc.name not in followed
    )


def _resource_divisor(process: Container, processes: list[Container]) -> float:
    """Return the divisor for a process's share of the task's resources.

    Stages do not overlap, so each stage gets everything that the first stage's sidecars leave.
    """
    concurrent = sum(proc.sidecar or not proc.stage for proc in processes)
    if process.sidecar or not process.stage:
        return concurrent
    early = sum(proc.sidecar and proc.stage == "prestart" for proc in processes)
    peers = sum(proc.stage == process.stage and not proc.sidecar for proc in processes)
    return peers * concurrent / (concurrent - early)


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
        args=[_PROFILE + process["cmdline"].required()],
        work_dir=SANDBOX,
    )
    mesos.add_parameters(docker["parameters"], container)
    for volume in docker["volumes"]:
        mesos.add_host_volume(
            volume, container, ("host_path", "container_path"), (f"..{SANDBOX}", SANDBOX)
        )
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
    """Turn each process that has a successor into a prestart task."""
    orders = [constraint["order"].texts() for constraint in task["constraints"]]
    if task["sequential"].flag():
        orders.append([name for name, container in containers.items() if not container.stage])
    needs: dict[str, list[str]] = {name: [] for name in containers}
    for first, second in (pair for order in orders for pair in itertools.pairwise(order)):
        if unknown := [
            process_name for process_name in (first, second) if process_name not in containers
        ]:
            raise task["constraints"].error(
                f'refer to "{unknown[0]}", which is not a process in this task'
            )
        if containers[first].stage.startswith("post") or containers[second].stage == "poststop":
            task["constraints"].differs(
                "final and ephemeral processes are not ordered relative to each other"
            )
            continue
        needs[second].append(first)
        containers[first].stage = "prestart"
    try:
        ordered = [containers[name] for name in TopologicalSorter(needs).static_order()]
    except CycleError as cause:
        raise task["constraints"].error(f"form a cycle: {' -> '.join(cause.args[1])}") from cause
    delayed = held_back(containers, needs)
    if service or all(containers[name].sidecar for name in delayed):
        _start_early(task, containers, delayed)
    else:
        ordered = _all_as_prestart(ordered)
    for name, container in containers.items():
        if container.stage == "prestart":
            container.after = [containers[other].name for other in needs[name]]
    return ordered


def _start_early(
    task: Field, containers: dict[str, Container], delayed: dict[str, set[str]]
) -> None:
    """Turn delayed long-running processes into prestart sidecars. The last main task is kept as is and reported."""
    processes = {proc["name"].text(): proc for proc in task["processes"]}
    for name, others in delayed.items():
        container = containers[name]
        if container.sidecar or any(
            not other.stage and other is not container for other in containers.values()
        ):
            container.stage, container.sidecar = "prestart", True
        else:
            processes[name].differs(late_start(others))


def _all_as_prestart(processes: list[Container]) -> list[Container]:
    """Make one-off processes wait only for their own predecessors, which requires them to be prestart tasks."""
    for proc in processes:
        if proc.stage != "poststop":
            proc.stage = "prestart"
    first = processes[0]
    return [
        *processes,
        Container(ALL_DONE, first.image, entrypoint=first.entrypoint, args=["true"]),
    ]
