"""Determine from its events what a starting allocation is waiting for."""

from typing import NamedTuple

from nomadpy.models.allocations.allocation import Allocation, TaskEvent
from nomadpy.models.allocations.download_status import IMAGE, fetch_of
from nomadpy.models.jobs.job import TaskGroup, find_group
from nomadpy.runtime.printable import one_line

_MAX_EVENT = 120


class StartWait(NamedTuple):
    """What an allocation is doing, as a phrase that starts with a verb, and since when in Unix nanoseconds."""

    text: str
    since_ns: int


def start_wait(alloc: Allocation) -> StartWait:
    """Describe an allocation whose main tasks do not all run yet."""
    began_ns, download = fetch_of(alloc)
    if began_ns:
        return StartWait(
            f"{'pulling' if download == IMAGE else 'downloading'} {download}", began_ns
        )
    states = {name: state for name, state in (alloc.task_states or {}).items() if state.events}
    if not states:
        return StartWait(f'starting on node "{alloc.node_name}"', alloc.create_time)
    last: dict[str, TaskEvent] = {
        name: (state.events or [])[-1] for name, state in states.items() if state.state != "dead"
    }
    for name in sorted(last):
        if states[name].state == "running" and _is_prestart(alloc, name):
            return StartWait(f'waiting for task "{name}" to finish', last[name].time)
    pending = {name: event for name, event in last.items() if states[name].state == "pending"}
    if not pending:
        return StartWait("starting", alloc.create_time)
    name, event = max(pending.items(), key=lambda item: item[1].time)
    step = one_line(event.display_message or event.type)[:_MAX_EVENT]
    return StartWait(f'starting task "{name}": {step}', event.time)


def has_pending_main_task(alloc: Allocation, group: TaskGroup) -> bool:
    """A prestart task alone is enough to make an allocation's status `running`."""
    states = alloc.task_states or {}
    return any(
        task.lifecycle is None and task.name in states and states[task.name].state == "pending"
        for task in group.tasks or ()
    )


def _is_prestart(alloc: Allocation, name: str) -> bool:
    group = find_group(alloc.job, alloc.task_group)
    lifecycles = (
        task.lifecycle for task in (group.tasks or () if group else ()) if task.name == name
    )
    return any(cycle and cycle.hook == "prestart" and not cycle.sidecar for cycle in lifecycles)
