"""Resolve the source and destination of a task's template blocks."""

from collections.abc import Sequence

import msgspec

from nomadpy.agent.hooks.base import HookedTask, SetupError
from nomadpy.agent.task_env import TaskEnvironment
from nomadpy.agent.template.messages import Source
from nomadpy.agent.template.paths import Place, place, through_alloc_mount
from nomadpy.agent.template.reads import TaskReads
from nomadpy.agent.template.settings import TemplateSettings, Wait
from nomadpy.models.jobs.task_blocks import ChangeScript, Template
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.runtime.units import SECOND

_READ_WRITE_EXECUTE = 0o777


class Definition(msgspec.Struct, frozen=True, kw_only=True):
    """One template block. name: its destination as written in the job; if two are the same, the last wins.

    mode: permissions, without the setuid and setgid bits. user: the file's owner, as in TaskDirectories.
    """

    name: str
    source: Source
    target: Place
    mode: int
    user: str
    wait: Wait
    splay_s: float = 0.0
    once: bool = False
    env: bool = False
    change_mode: str = "restart"
    change_signal: str = ""
    script: ChangeScript | None = None


async def definitions(
    subject: HookedTask, environment: TaskEnvironment, reads: TaskReads, settings: TemplateSettings
) -> list[Definition]:
    """Return all of a task's templates. Raises SetupError for an invalid source or destination."""
    blocks: Sequence[Template] = subject.task.templates or ()
    return [await _definition(block, subject, environment, reads, settings) for block in blocks]


async def _definition(
    block: Template,
    subject: HookedTask,
    environment: TaskEnvironment,
    reads: TaskReads,
    settings: TemplateSettings,
) -> Definition:
    name = block.dest_path or ""
    path = str(environment.resolve_on_host(name))
    path = through_alloc_mount(path, subject.task.driver, subject.paths)
    target = place(path, subject.task.name, subject.paths)
    if target is None:
        raise SetupError(f"template {name!r}: the destination is outside the task's directories")
    return Definition(
        name=name,
        source=Source(
            text=await _text(block, environment, reads),
            left=block.left_delim or "{{",
            right=block.right_delim or "}}",
            strict=bool(block.err_missing_key),
        ),
        target=target,
        mode=_mode(name, block.perms or "0644"),
        user=owner(subject.task.user, block.uid, block.gid),
        wait=wait_of(block, settings),
        splay_s=(block.splay or 0) / SECOND,
        once=bool(block.once),
        env=bool(block.envvars),
        change_mode=block.change_mode or "restart",
        change_signal=block.change_signal or "",
        script=block.change_script,
    )


async def _text(block: Template, environment: TaskEnvironment, reads: TaskReads) -> str:
    if not block.source_path:
        return block.embedded_tmpl or ""
    path = str(environment.resolve_on_host(block.source_path))
    try:
        data = await reads.file(path)
    except InvalidRequestError as cause:
        raise SetupError(f"template {block.dest_path!r}: source: {cause.message}") from cause
    if data is None:
        raise SetupError(
            f"template {block.dest_path!r}: source {block.source_path!r} not found in the task's "
            "directories; use an artifact block to download it",
            recoverable=True,
        )
    return data.decode("utf-8", "surrogateescape")


def _mode(name: str, text: str) -> int:
    try:
        return int(text, 8) & _READ_WRITE_EXECUTE
    except ValueError as cause:
        raise SetupError(f"template {name!r}: perms {text!r} is not an octal number") from cause


def owner(task_user: str, uid: int | None, gid: int | None) -> str:
    """Return the file's owner: the task's user, unless the template overrides it."""
    user = str(uid) if uid is not None and uid >= 0 else task_user.partition(":")[0]
    if gid is not None and gid >= 0:
        return f"{user or 0}:{gid}"
    return user if uid is not None and uid >= 0 else task_user


def wait_of(block: Template, settings: TemplateSettings) -> Wait:
    """Return the template's quiet period, clamped to the operator's bounds."""
    if block.wait is None:
        return settings.wait
    min_s = (block.wait.min or 0) / SECOND
    max_s = (block.wait.max or 0) / SECOND or min_s * 4
    if (bounds := settings.bounds) is not None:
        min_s = min(max(min_s, bounds.least_s), bounds.most_s)
        max_s = min(max(max_s, bounds.least_s), bounds.most_s)
    return Wait(least_s=min_s, most_s=max(min_s, max_s))
