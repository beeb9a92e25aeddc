"""The `vault` provider of a task's `secret` blocks."""

import asyncio
import json

from nomadpy.agent.hooks.base import HookedTask, SetupError
from nomadpy.agent.template.watches import Read
from nomadpy.agent.vault.client import Response
from nomadpy.agent.vault.events import ProblemEvents
from nomadpy.agent.vault.session import MAX_BACKOFF_S
from nomadpy.jobspec.template.inputs import Input, TemplateError, vault_path
from nomadpy.jobspec.vault_paths import ENGINES
from nomadpy.models.jobs.task_blocks import Secret
from nomadpy.runtime.backoff import Backoff
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import InvalidRequestError, NomadError, PermissionDeniedError


async def read_items(
    subject: HookedTask, secret: Secret, read: Read, entropy: Entropy
) -> dict[str, str]:
    """Return the secret's values, with those that are not strings as JSON. Waits while Vault is unavailable.

    Raises SetupError.
    """
    label = f'secret "{secret.name}"'
    engine = (secret.config or {}).get("engine") or "kv"
    if engine not in ENGINES:
        raise SetupError(f'{label}: engine must be "kv" or "kv_v2", not {engine!r}')
    environment = await subject.environment()
    try:
        dependency = Input(kind="secret", name=vault_path(environment.resolve(secret.path)))
        text = await _read_when_available(subject, label, dependency, read, entropy)
    except TemplateError as cause:
        raise SetupError(f"{label}: {cause}") from cause
    except NomadError as cause:
        raise SetupError(f"{label}: {cause.message}", recoverable=True) from cause
    if text is None:
        raise SetupError(f"{label}: no secret exists at {dependency.name!r}", recoverable=True)
    return parse_items(secret, text, dependency.name)


def parse_items(secret: Secret, text: str, path: str = "") -> dict[str, str]:
    """Return the values in Vault's response. path: the interpolated path, for errors. Raises SetupError."""
    data = Response(text).data
    if data.keys() == {"data", "metadata"} and isinstance(data["data"], dict):
        data = data["data"]
    elif (secret.config or {}).get("engine") == "kv_v2":
        raise SetupError(
            f'secret "{secret.name}": {path or secret.path!r} is not a KV version 2 secret; use engine = "kv"'
        )
    return {k: value if isinstance(value, str) else json.dumps(value) for k, value in data.items()}


async def _read_when_available(
    subject: HookedTask, label: str, dependency: Input, read: Read, entropy: Entropy
) -> str | None:
    events, backoff = ProblemEvents(subject), Backoff(entropy, first_s=1.0, most_s=MAX_BACKOFF_S)
    while True:
        try:
            text: str | None = (await read(dependency, 0)).value
        except InvalidRequestError, PermissionDeniedError:
            raise
        except NomadError as cause:
            events.failed(f"Waiting for {label}", cause)
            await asyncio.sleep(backoff.next_s())
        else:
            return text
