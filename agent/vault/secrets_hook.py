"""Read the variables and Vault secrets in a task's `secret` blocks, so the task definition can use `${secret.NAME.KEY}`.

The values never appear in a job, plan or event. Only the running task gets them, wherever its definition uses them.
"""

import asyncio

import msgspec

from nomadpy.acl.workload import RELEASE_SUFFIX
from nomadpy.agent.hooks.base import HookedTask, HookState, Prepared, SetupError, TaskHook
from nomadpy.agent.template.task_templates import TemplateParts
from nomadpy.agent.variable_access import explain_denial
from nomadpy.agent.vault.secret_blocks import read_items
from nomadpy.models import calls
from nomadpy.models.access.variable import Variable
from nomadpy.models.allocations.template_inputs import MODE
from nomadpy.models.envelope import QueryOptions
from nomadpy.models.jobs.task_blocks import Secret
from nomadpy.rpc.methods import variables
from nomadpy.runtime.errors import (
    IndefiniteError,
    NoLeaderError,
    NomadError,
    NotFoundError,
    PermissionDeniedError,
    UnreachableError,
)

_TEMPORARY = (IndefiniteError, NoLeaderError, UnreachableError)
_RETRY_S = 2.0
_decoder = msgspec.json.Decoder(Variable)


class SecretsHook(TaskHook):
    """Reads the secrets with the task's identity before each start."""

    name = "secrets"

    def __init__(self, parts: TemplateParts) -> None:
        self._parts = parts

    async def prepare(self, subject: HookedTask, state: HookState) -> Prepared:
        """See Hook."""
        values: dict[str, str] = {}
        watched: dict[str, dict[str, str]] = {}
        for secret in subject.task.secrets or []:
            if secret.provider == "vault":
                read = self._parts.reads(subject).vault()
                items = await read_items(subject, secret, read, self._parts.entropy)
            elif RELEASE_SUFFIX.search(secret.path):
                items = self._known(subject, secret) or await _wait_and_read(subject, secret)
            else:
                items = await _read(subject, secret)
            values |= {f"secret.{secret.name}.{key}": value for key, value in items.items()}
            if secret.change_mode == MODE:
                watched[secret.name] = items
        if subject.task.secrets:
            from nomadpy.agent.state import saved_secrets
            from nomadpy.agent.vault.secret_changes import remember

            await remember(self._parts, subject, state, watched)
            await saved_secrets.save(self._parts, subject, state, values)
            self._parts.secret_values[subject.alloc.id, subject.task.name] = values
        return Prepared(names=values)

    async def restore(self, subject: HookedTask, state: HookState) -> Prepared:
        """See Hook."""
        if not state.saved:
            return Prepared()
        from nomadpy.agent.state import saved_secrets

        values = await saved_secrets.load(self._parts, subject, state)
        self._parts.secret_values[subject.alloc.id, subject.task.name] = values
        return Prepared(names=values)

    def _known(self, subject: HookedTask, secret: Secret) -> dict[str, str]:
        """A release's variable never changes, so its task can restart without the servers."""
        values = self._parts.secret_values.get((subject.alloc.id, subject.task.name), {})
        prefix = f"secret.{secret.name}."
        return {
            name.removeprefix(prefix): value
            for name, value in values.items()
            if name.startswith(prefix)
        }

    async def run(self, subject: HookedTask, state: HookState) -> None:
        """See Hook."""
        if state.saved and any(secret.change_mode == MODE for secret in subject.task.secrets or ()):
            from nomadpy.agent.vault.secret_changes import report_changes

            await report_changes(self._parts, subject, state)


async def _wait_and_read(subject: HookedTask, secret: Secret) -> dict[str, str]:
    """Wait for the servers, so that an outage does not use up the task's restart attempts."""
    is_reported = False
    while True:
        try:
            return await _read(subject, secret)
        except SetupError as error:
            if not isinstance(error.__cause__, _TEMPORARY):
                raise
            if not is_reported:
                subject.say(f"Waiting for the servers to read {error.message}")
            is_reported = True
        await asyncio.sleep(_RETRY_S)


async def _read(subject: HookedTask, secret: Secret) -> dict[str, str]:
    if secret.provider != "nomad":
        raise SetupError(
            f'secret "{secret.name}": provider {secret.provider!r} is not supported. Store the secret '
            'in a variable and use provider = "nomad"'
        )
    environment = await subject.environment()
    path = environment.resolve(secret.path)
    namespace = str((secret.config or {}).get("namespace") or subject.alloc.namespace)
    request = calls.Read(id=path, options=QueryOptions(namespace=namespace))
    try:
        reply = await subject.read(variables.GET, request)
    except NotFoundError as cause:
        raise SetupError(
            f'secret "{secret.name}": variable {path!r} does not exist in namespace {namespace!r}, or '
            "this job is not allowed to read it",
            recoverable=True,
        ) from cause
    except PermissionDeniedError as cause:
        reason = explain_denial(subject.alloc, path, namespace)
        raise SetupError(f'secret "{secret.name}": {reason}', recoverable=False) from cause
    except NomadError as cause:
        raise SetupError(
            f'secret "{secret.name}": {cause.message}',
            recoverable=isinstance(cause, _TEMPORARY),
        ) from cause
    return _decoder.decode(reply.body).items or {}
