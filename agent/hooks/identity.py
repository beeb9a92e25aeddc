"""Fetch a task's certificate and identity tokens before it starts, and renew them while it runs."""

from collections.abc import Sequence

import msgspec

from nomadpy.agent.hooks.base import HookedTask, HookState, Prepared, SetupError, TaskHook
from nomadpy.agent.services.certificates import Credentials
from nomadpy.agent.services.tokens import Lives
from nomadpy.agent.template.paths import place
from nomadpy.models.jobs.task import Task
from nomadpy.models.jobs.task_blocks import WorkloadIdentity


class IdentityHook(TaskHook):
    """Adds the task's credentials to its directory and environment."""

    name = "identity"

    def __init__(self, credentials: Credentials) -> None:
        self._credentials = credentials

    async def prepare(self, subject: HookedTask, state: HookState) -> Prepared:
        """See Hook. Raises CredentialsError as well."""
        task = await _with_relative_paths(subject)
        return Prepared(
            env=await self._credentials.prepare(subject.alloc, task, subject.say, Lives(state))
        )

    async def run(self, subject: HookedTask, state: HookState) -> None:
        """See Hook."""

        def changed(renewed: Sequence[WorkloadIdentity]) -> None:
            restarting = [identity for identity in renewed if identity.change_mode == "restart"]
            if restarting:
                names = ", ".join(identity.name or "default" for identity in restarting)
                subject.restart(f"Identity {names} was renewed")
                return
            signals = [
                identity.change_signal for identity in renewed if identity.change_mode == "signal"
            ]
            for signal in dict.fromkeys(filter(None, signals)):
                subject.signal(signal)

        task = await _with_relative_paths(subject)
        await self._credentials.keep(subject.alloc, task, changed, Lives(state))


async def _with_relative_paths(subject: HookedTask) -> Task:
    """Make the identity file paths relative to the task directory. Raises SetupError for a path outside it."""
    task = subject.task
    if not any(
        identity.filepath for identity in (task.identity, *(task.identities or ())) if identity
    ):
        return task
    environment = await subject.environment()

    def placed(identity: WorkloadIdentity) -> WorkloadIdentity:
        if not identity.filepath:
            return identity
        path = str(environment.resolve_on_host(identity.filepath))
        location = place(path, task.name, subject.paths)
        if location is None or location.folder != task.name:
            raise SetupError(
                f"identity {identity.name!r}: filepath {identity.filepath!r} is outside the task directory"
            )
        return msgspec.structs.replace(identity, filepath=location.name)

    return msgspec.structs.replace(
        task,
        identity=placed(task.identity) if task.identity else None,
        identities=[placed(identity) for identity in task.identities or ()] or None,
    )
