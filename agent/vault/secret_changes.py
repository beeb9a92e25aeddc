"""Watch the `secret` blocks that have `change_mode = "deploy"`, and report changes so that the servers roll them out."""

import contextlib
import re
from collections.abc import Mapping
from typing import Any

import msgspec

from nomadpy.agent.hooks.base import HookedTask, HookState, SetupError
from nomadpy.agent.template import saved_state
from nomadpy.agent.template.saved_state import Memory
from nomadpy.agent.template.task_templates import TemplateParts
from nomadpy.agent.template.watches import Followed
from nomadpy.agent.vault.secret_blocks import parse_items
from nomadpy.jobspec.template.inputs import Input, vault_path
from nomadpy.models.allocations.template_inputs import KIND, MODE, VERSION
from nomadpy.models.jobs.task_blocks import Secret


async def remember(
    parts: TemplateParts, subject: HookedTask, state: HookState, items: Mapping[str, dict[str, str]]
) -> None:
    """Save digests of the values that the task starts with. items: by block name. Raises SetupError."""
    memory = Memory(seed=parts.entropy.token_bytes(16), started_ns=0)
    digests = {}
    for secret in _watched(subject):
        if secret.provider == "vault" and not parts.has_builtin_vault(subject):
            raise SetupError(
                f'secret "{secret.name}": change_mode "deploy" works only with variables and the built-in'
                " Vault. Remove it, or read the secret in a template"
            )
        digests[secret.name] = _digest(memory, subject, secret, items[secret.name])
    await state.save(saved_state.encode(msgspec.structs.replace(memory, outputs=digests)))


async def report_changes(parts: TemplateParts, subject: HookedTask, state: HookState) -> None:
    """Report each new value once, until canceled. A deleted secret is not a change."""
    memory = saved_state.decode(state.saved)
    if memory is None:
        return
    inputs = [(secret, await _input(subject, secret)) for secret in _watched(subject)]
    with contextlib.closing(Followed(parts.watches, parts.reads(subject).of, {})) as followed:
        followed.follow(dependency for _, dependency in inputs)
        while True:
            upcoming, known = followed.changes.upcoming, followed.known()
            for secret, dependency in inputs:
                if known.get(dependency) is None:
                    continue
                items = _items(secret, known[dependency])
                digest = _digest(memory, subject, secret, items)
                if digest not in (
                    memory.outputs.get(secret.name),
                    memory.reported.get(secret.name),
                ):
                    _report(subject, secret, items)
                memory.reported[secret.name] = digest
            # If this fails, a restarted agent only repeats the report.
            with contextlib.suppress(SetupError):
                await state.save(saved_state.encode(memory))
            await upcoming.wait()


def _report(subject: HookedTask, secret: Secret, items: dict[str, str]) -> None:
    """Request a deployment, unless the replacement could not start."""
    task = subject.task
    required = re.findall(
        rf"(?<!\$)\$\{{secret\.{re.escape(secret.name)}\.([\w.-]+)\}}",
        msgspec.json.encode([task.env, task.config, task.user]).decode(),
    )
    if missing := sorted(set(required) - items.keys()):
        subject.say(
            f'Secret "{secret.name}" no longer has {", ".join(missing)}. The task keeps its current'
            " values, but cannot start again until that is restored"
        )
        return
    subject.say(
        f'Secret "{secret.name}" changed; a deployment will apply the change',
        kind=KIND,
        details={VERSION: str(subject.alloc.job.version if subject.alloc.job else 0)},
    )


def _watched(subject: HookedTask) -> list[Secret]:
    return [secret for secret in subject.task.secrets or [] if secret.change_mode == MODE]


async def _input(subject: HookedTask, secret: Secret) -> Input:
    path = (await subject.environment()).resolve(secret.path)
    if secret.provider == "vault":
        return Input(kind="secret", name=vault_path(path))
    namespace = str((secret.config or {}).get("namespace") or subject.alloc.namespace)
    return Input(kind="variable", name=path, namespace=namespace)


def _items(secret: Secret, value: Any) -> dict[str, str]:
    return parse_items(secret, value) if secret.provider == "vault" else value.get("Items") or {}


def _digest(memory: Memory, subject: HookedTask, secret: Secret, items: dict[str, str]) -> bytes:
    """Cover only the items that the task names, because several jobs often share a variable."""
    definition = msgspec.json.encode(subject.task).decode()
    used = [
        item
        for item in sorted(items.items())
        if any(f"secret.{secret.name}.{item[0]}{end}" in definition for end in "}\\` ")
    ]
    return memory.digest(msgspec.msgpack.encode(used or sorted(items.items())))
