"""Dump the stack of every thread and asyncio task in this process as text.

Identical stacks are shown once, with a count. The dump contains file and function names but no
values.
"""

import asyncio
import collections
import os
import sys
import threading
from collections.abc import Iterable
from types import FrameType
from typing import Any

MAX_FRAMES = 64
MAX_NAMES = 5

Place = tuple[str, int, str]
"""File, line and function."""


def all_stacks(loop: asyncio.AbstractEventLoop) -> str:
    """The stacks of all threads, then those of the loop's tasks, the most frequent first. Call it on the loop."""
    names = {thread.ident: thread.name for thread in threading.enumerate()}
    threads = [
        (names.get(identity, "unknown"), _thread_stack(frame))
        for identity, frame in sys._current_frames().items()
    ]
    tasks = [(task.get_name(), _task_stack(task.get_coro())) for task in asyncio.all_tasks(loop)]
    head = f"process {os.getpid()}: {len(threads)} threads, {len(tasks)} asyncio tasks\n"
    return "\n".join([head, *_grouped("thread", threads), *_grouped("task", tasks)])


def _grouped(kind: str, stacks: Iterable[tuple[str, tuple[Place, ...]]]) -> list[str]:
    by_stack: dict[tuple[Place, ...], list[str]] = collections.defaultdict(list)
    for name, stack in stacks:
        by_stack[stack].append(name)
    return [
        "\n".join(
            [
                f"{len(names)} {kind}{'s' if len(names) > 1 else ''}: {', '.join(sorted(names)[:MAX_NAMES])}"
                f"{', ...' if len(names) > MAX_NAMES else ''}",
                *(f"    {function}  {file}:{line}" for file, line, function in stack),
                "",
            ]
        )
        for stack, names in sorted(
            by_stack.items(), key=lambda item: (-len(item[1]), item[1], item[0])
        )
    ]


def _thread_stack(frame: FrameType | None) -> tuple[Place, ...]:
    """Return a thread's stack, innermost function first."""
    locations: list[Place] = []
    while frame is not None and len(locations) < MAX_FRAMES:
        locations.append(_place(frame))
        frame = frame.f_back
    return tuple(locations)


def _task_stack(coroutine: Any) -> tuple[Place, ...]:
    """Return a task's await chain, innermost first, because a suspended task has no stack of its own."""
    locations: list[Place] = []
    while coroutine is not None and len(locations) < MAX_FRAMES:
        # Coroutines, generators and asynchronous generators name the same things differently.
        kind = next((k for k in ("cr", "gi", "ag") if hasattr(coroutine, f"{k}_frame")), None)
        if kind is None:
            break
        frame = getattr(coroutine, f"{kind}_frame")
        if frame is not None:
            locations.append(_place(frame))
        awaited = "gi_yieldfrom" if kind == "gi" else f"{kind}_await"
        coroutine = getattr(coroutine, awaited, None)
    return tuple(reversed(locations))


def _place(frame: FrameType) -> Place:
    code = frame.f_code
    return code.co_filename, frame.f_lineno, code.co_qualname
