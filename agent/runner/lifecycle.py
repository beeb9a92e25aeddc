"""Decide the order in which a group's tasks start and stop. Pure.

Prestart tasks run first. Main tasks start when those have succeeded (or, for sidecars, are running). Poststart
tasks start when every main task has started, and poststop tasks when all others are dead. The remaining tasks are
stopped if a task fails, the leader dies, or all main tasks are dead.
"""

from collections.abc import Mapping, Sequence

import msgspec

from nomadpy.models.allocations.allocation import TaskState
from nomadpy.models.base import ZERO_TIME
from nomadpy.models.jobs.lifecycle import START_AFTER
from nomadpy.models.jobs.task import Task

PENDING = "pending"
RUNNING = "running"
DEAD = "dead"

SIBLING_FAILED = "sibling"
LEADER_DEAD = "leader"
MAIN_DEAD = "main"


class KillCause(msgspec.Struct, frozen=True, kw_only=True):
    """Why a group's remaining tasks must stop. kind: sibling | leader | main. task: the one that died."""

    kind: str
    task: str = ""


def hook(task: Task) -> str:
    """prestart | poststart | poststop, or "" for a main task."""
    return task.lifecycle.hook if task.lifecycle is not None else ""


def is_sidecar(task: Task) -> bool:
    """Whether the task runs alongside the main tasks until they are dead."""
    return task.lifecycle is not None and task.lifecycle.sidecar


def may_start(tasks: Sequence[Task], states: Mapping[str, TaskState]) -> list[str]:
    """Return the tasks that are allowed to start, including running and dead ones, in group order."""
    unfinished: set[str] = set()
    waiting: set[str] = set()
    for task in (t for t in tasks if hook(t) == "prestart"):
        # Only earlier tasks count, so a cycle cannot deadlock the group.
        if unfinished.intersection((task.meta or {}).get(START_AFTER, "").split()):
            waiting.add(task.name)
        state = states[task.name]
        if not (_has_started(state) if is_sidecar(task) else _succeeded(state)):
            unfinished.add(task.name)
    prestart_done = not unfinished
    main_started = prestart_done and all(_has_started(states[t.name]) for t in tasks if not hook(t))
    rest_dead = all(states[t.name].state == DEAD for t in tasks if hook(t) != "poststop")
    turn = {
        "prestart": True,
        "": prestart_done,
        "poststart": main_started,
        "poststop": rest_dead,
    }
    return [t.name for t in tasks if turn.get(hook(t), False) and t.name not in waiting]


def kill_cause(tasks: Sequence[Task], states: Mapping[str, TaskState]) -> KillCause | None:
    """Why the remaining tasks must stop, or None. A dead leader takes precedence over a failed sibling."""
    others = [t for t in tasks if hook(t) != "poststop"]
    live = [t for t in others if states[t.name].state != DEAD]
    if not live:
        return None
    dead = [t for t in others if states[t.name].state == DEAD]
    for task in dead:
        if task.leader and not states[task.name].failed:
            return KillCause(kind=LEADER_DEAD, task=task.name)
    for task in dead:
        if states[task.name].failed:
            return KillCause(kind=SIBLING_FAILED, task=task.name)
    if all(is_sidecar(t) for t in live):
        return KillCause(kind=MAIN_DEAD)
    return None


def kill_waves(tasks: Sequence[Task]) -> list[list[str]]:
    """Group tasks in kill order: the leader, then the rest, then sidecars. Poststop tasks are never included."""
    others = [t for t in tasks if hook(t) != "poststop"]
    leaders = [t.name for t in others if t.leader]
    sidecars = [t.name for t in others if is_sidecar(t) and not t.leader]
    rest = [t.name for t in others if t.name not in leaders and t.name not in sidecars]
    return [wave for wave in (leaders, rest, sidecars) if wave]


def client_status(states: Mapping[str, TaskState]) -> tuple[str, str]:
    """Return the allocation's client status and description.

    It is terminal only once every task is dead, because servers may then reassign its resources.
    """
    kinds = {state.state for state in states.values()}
    if RUNNING in kinds:
        return "running", "Tasks are running"
    if PENDING in kinds:
        return "pending", "No tasks have started"
    if any(state.failed for state in states.values()):
        return "failed", "Failed tasks"
    return "complete", "All tasks have completed"


def _has_started(state: TaskState) -> bool:
    return state.started_at != ZERO_TIME


def _succeeded(state: TaskState) -> bool:
    return state.state == DEAD and not state.failed
