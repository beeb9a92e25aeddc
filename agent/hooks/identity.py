"""Fetch a task's certificate and identity tokens before it starts, and renew them while it runs."""

from __future__ import annotations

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
        task = await _with_places(subject)
        return Prepared(
            env=await self._credentials.prepare(subject.alloc, task, subject.say, Lives(state))
        )

    async def run(self, subject: HookedTask, state: HookState) -> None:
        """See Hook."""

        def changed(renewed: Sequence[WorkloadIdentity]) -> None:
            loud = [one for one in renewed if one.change_mode == "restart"]
            if loud:
                names = ", ".join(one.name or "default" for one in loud)
                subject.restart(f"Identity {names} was renewed")
                return
            signals = [one.change_signal for one in renewed if one.change_mode == "signal"]
            for signal in dict.fromkeys(filter(None, signals)):
                subject.signal(signal)

        task = await _with_places(subject)
        await self._credentials.keep(subject.alloc, task, changed, Lives(state))


async def _with_places(subject: HookedTask) -> Task:
    """The task with the files of its identities relative to its directory. Raises SetupError for one that lies elsewhere."""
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
        found = place(path, task.name, subject.paths)
        if found is None or found.folder != task.name:
            raise SetupError(
                f"identity {identity.name!r}: filepath {identity.filepath!r} is outside the task directory"
            )
        return msgspec.structs.replace(identity, filepath=found.name)

    return msgspec.structs.replace(
        task,
        identity=placed(task.identity) if task.identity else None,
        identities=[placed(one) for one in task.identities or ()] or None,
    )
