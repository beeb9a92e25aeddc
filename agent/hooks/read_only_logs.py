"""Keep isolated tasks from changing their allocation's logs."""

from nomadpy.agent.drivers.base import TaskMount
from nomadpy.agent.hooks.base import HookedTask, HookState, Prepared, TaskHook

_DRIVERS = ("docker", "exec", "java", "podman", "qemu")
"""These pin the source, which a task could otherwise replace with a symlink."""


class ReadOnlyLogsHook(TaskHook):
    """Mounts `/alloc/logs` read-only."""

    name = "read-only-logs"

    async def prepare(self, subject: HookedTask, state: HookState) -> Prepared:  # noqa: ARG002
        """See Hook."""
        if subject.task.driver not in _DRIVERS:
            return Prepared()
        mount = TaskMount(host_path=subject.paths.logs, task_path="/alloc/logs", read_only=True)
        return Prepared(mounts=[mount])
