"""Write a dispatched job's payload to `local/<file>` in each task that requests it."""

from nomadpy.agent.alloc_dir.task_dir import TaskDirectories
from nomadpy.agent.hooks.base import HookedTask, HookState, Prepared, TaskHook


class PayloadHook(TaskHook):
    """The task's `dispatch_payload` block."""

    name = "payload"

    def __init__(self, directories: TaskDirectories) -> None:
        self._directories = directories

    async def prepare(self, subject: HookedTask, state: HookState) -> Prepared:  # noqa: ARG002
        """See Hook."""
        alloc, task = subject.alloc, subject.task
        payload_config = task.dispatch_payload
        payload = alloc.job.payload if alloc.job is not None else None
        if payload_config is not None and payload_config.file and payload:
            await self._directories.write(
                alloc.id,
                task.name,
                f"local/{payload_config.file}",
                payload,
                mode=0o755,
                user=task.user,
            )
        return Prepared()
