"""Read the variables and Vault secrets in a task's `secret` blocks, so the task definition can use `${secret.NAME.KEY}`.

The values never appear in a job, plan or event. Only the running task gets them, wherever its definition uses them.
"""

from __future__ import annotations

import msgspec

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
            else:
                items = await _read(subject, secret)
            values |= {f"secret.{secret.name}.{key}": value for key, value in items.items()}
            if secret.change_mode == MODE:
                watched[secret.name] = items
        if watched:
            from nomadpy.agent.hooks._secret_changes import remember

            await remember(self._parts, subject, state, watched)
        return Prepared(names=values)

    async def run(self, subject: HookedTask, state: HookState) -> None:
        """See Hook."""
        if state.saved:
            from nomadpy.agent.hooks._secret_changes import report_changes

            await report_changes(self._parts, subject, state)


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
            recoverable=isinstance(cause, IndefiniteError | NoLeaderError | UnreachableError),
        ) from cause
    return _decoder.decode(reply.body).items or {}
