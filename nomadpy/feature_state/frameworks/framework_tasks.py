"""Reads and writes for framework tasks.

A task's state follows its allocation in the same transaction, and each update stays in the task's row until the framework
acknowledges it. Updates therefore survive leader changes and garbage collection.
"""

from collections.abc import Iterable, Mapping, Sequence

import msgspec

from nomadpy.feature_state.frameworks.schema import FRAMEWORK_TASKS
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.terminal_status import client_terminal, server_terminal, terminal
from nomadpy.models.frameworks.framework import FrameworkKey, FrameworkTask, TaskStatus
from nomadpy.runtime.errors import ConflictError, NotFoundError
from nomadpy.state import schema
from nomadpy.state.engine.changes import Change
from nomadpy.state.engine.table import select
from nomadpy.state.engine.transaction import Transaction
from nomadpy.state.reads import Reads

MAX_TASKS = 10_000
"""Per framework, including finished tasks that it has not acknowledged."""
UPDATES_KEPT = 16
"""Unacknowledged updates of one task; older ones are dropped, so the final one never is."""

_KILLED = "killed by its framework"


def framework_task(reads: Reads, key: FrameworkKey, task_id: str) -> FrameworkTask | None:
    """Return one task of a framework."""
    return reads.rows(FRAMEWORK_TASKS).get((*key, task_id))


def tasks_of_framework(reads: Reads, key: FrameworkKey) -> list[FrameworkTask]:
    """Return the tasks of a framework."""
    return select(reads.rows(FRAMEWORK_TASKS), "framework", key)


def unacknowledged_tasks(reads: Reads, key: FrameworkKey) -> list[FrameworkTask]:
    """Return a framework's tasks that have unacknowledged updates."""
    return select(reads.rows(FRAMEWORK_TASKS), "unacknowledged", key)


def framework_tasks_of_alloc(reads: Reads, alloc_id: str) -> list[FrameworkTask]:
    """Return the active tasks that an allocation represents or runs."""
    return select(reads.rows(FRAMEWORK_TASKS), "live_alloc", alloc_id)


def refusal(state: Reads, key: FrameworkKey, task_ids: Sequence[str]) -> str:
    """Return why a framework cannot have these new tasks, or ""."""
    if state.framework(*key) is None:
        return f'framework "{key[1]}" was removed'
    for task_id in task_ids:
        if framework_task(state, key, task_id) is not None:
            return f'task "{task_id}" exists: an ID is free again when the end of its task is acknowledged'
    if state.rows(FRAMEWORK_TASKS).count("framework", key) + len(task_ids) > MAX_TASKS:
        return f"a framework has at most {MAX_TASKS} tasks: acknowledge those that have ended"
    return ""


def add(tx: Transaction, task: FrameworkTask) -> None:
    """Store a new task that has passed the `refusal` check."""
    _move(tx, task, "staging", "")


def launch_in_executor(
    tx: Transaction, key: FrameworkKey, executor_id: str, tasks: Mapping[str, str]
) -> None:
    """Store tasks, given as id and data, that run in an executor. Raises ConflictError."""
    if reason := refusal(tx, key, list(tasks)):
        raise ConflictError(reason)
    executor = framework_task(tx, key, executor_id)
    if executor is None or not executor.executor or executor.ended:
        raise ConflictError(
            f'no executor "{executor_id}" runs: accept an offer with a task that has "Executor": true'
        )
    for task_id, data in tasks.items():
        status = msgspec.structs.replace(executor.status, task_id=task_id, executor_id=executor_id)
        add(tx, FrameworkTask(namespace=key[0], framework_id=key[1], status=status, data=data))


def report(tx: Transaction, key: FrameworkKey, status: TaskStatus) -> None:
    """Apply a task status from the executor in allocation `status.alloc_id`. Raises NotFoundError."""
    task = framework_task(tx, key, status.task_id)
    if task is None or not task.status.executor_id or task.status.alloc_id != status.alloc_id:
        raise NotFoundError(f'this executor has no task "{status.task_id}"')
    if not task.ended and (status.state != "running" or task.status.state == "staging"):
        _move(tx, task, status.state, status.message)


def kill(tx: Transaction, key: FrameworkKey, task_id: str) -> None:
    """Stop a task's allocation, or ask its executor to stop it. Raises NotFoundError."""
    task = framework_task(tx, key, task_id)
    if task is None:
        raise NotFoundError(
            f'task "{task_id}" not found: it was never launched, or its end was acknowledged'
        )
    if not task.status.executor_id:
        _stop_alloc(tx, task, _KILLED)
    elif not task.ended and task.status.state != "killing":
        _move(tx, task, "killing", _KILLED)


def acknowledge(tx: Transaction, key: FrameworkKey, sequences: Mapping[str, int]) -> None:
    """Drop each task's updates up to a sequence number, and the task itself after its final update. Idempotent."""
    for task_id, sequence in sequences.items():
        task = framework_task(tx, key, task_id)
        if task is None:
            continue
        remaining = [update for update in task.unacknowledged if update.sequence > sequence]
        if task.ended and not remaining:
            tx.delete(FRAMEWORK_TASKS, (*key, task_id))
        elif len(remaining) < len(task.unacknowledged):
            _put(tx, msgspec.structs.replace(task, unacknowledged=remaining))


def remove_all(tx: Transaction, key: FrameworkKey, reason: str) -> None:
    """Stop and remove every task of a framework."""
    for task in tasks_of_framework(tx, key):
        _stop_alloc(tx, task, reason)
        tx.delete(FRAMEWORK_TASKS, (*key, task.status.task_id))


def follow(tx: Transaction, changes: Iterable[Change], _ended: object) -> None:
    """Sync task states with their changed allocations."""
    if not len(tx.rows(FRAMEWORK_TASKS)):
        return
    for change in changes:
        if change.table != schema.ALLOCS.name:
            continue
        alloc: Allocation | None = change.after
        for task in framework_tasks_of_alloc(tx, change.key):
            if not task.status.executor_id:
                state, message = _state_of(alloc)
                if state not in (task.status.state, "staging"):
                    _move(tx, task, state, message)
            elif alloc is None or client_terminal(alloc):
                _move(tx, task, "lost", "its executor has ended")


def _state_of(alloc: Allocation | None) -> tuple[str, str]:
    """The state of the task that an allocation stands for, and the reason."""
    if alloc is None:
        return "lost", "its allocation was deleted"
    if alloc.client_status == "lost":
        return "lost", "its node is down"
    if server_terminal(alloc):
        return "killed" if client_terminal(alloc) else "killing", alloc.desired_description
    if alloc.client_status == "failed":
        return "failed", _failure(alloc)
    states = {"running": "running", "complete": "finished", "unknown": "unreachable"}
    return states.get(alloc.client_status, "staging"), ""


def _failure(alloc: Allocation) -> str:
    """The last event that names a cause, such as an exit code."""
    for _, state in sorted((alloc.task_states or {}).items()):
        for event in reversed(state.events or []) if state.failed else ():
            if event.exit_code or event.driver_error or event.setup_error or event.download_error:
                return event.display_message
            if event.validation_error:
                return event.validation_error
    return alloc.client_description


def _move(tx: Transaction, task: FrameworkTask, state: str, message: str) -> None:
    status = msgspec.structs.replace(task.status, state=state, message=message, sequence=tx.index)
    kept = [*task.unacknowledged, status][-UPDATES_KEPT:]
    _put(tx, msgspec.structs.replace(task, status=status, unacknowledged=kept))


def _put(tx: Transaction, task: FrameworkTask) -> None:
    tx.put(FRAMEWORK_TASKS, (*task.framework, task.status.task_id), task)


def _stop_alloc(tx: Transaction, task: FrameworkTask, reason: str) -> None:
    alloc = tx.alloc(task.status.alloc_id)
    if alloc is None or terminal(alloc):
        return
    stopped = msgspec.structs.replace(
        alloc,
        desired_status="stop",
        desired_description=reason,
        modify_index=tx.index,
        alloc_modify_index=tx.index,
        modify_time=tx.now_ns,
    )
    tx.put(schema.ALLOCS, alloc.id, stopped)
