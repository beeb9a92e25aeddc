"""Keep what hooks prepared for a running task, so that its services, checks and actions still resolve after an agent restart.

The values include secrets, so they are not stored on disk. They are encrypted into a file in the task's `secrets/`
directory, which is in memory, and only the key is in the hook's state. The task can neither read nor alter them.
"""

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

from nomadpy.agent.alloc_dir.task_dir import DirectoryError, TaskDirectories
from nomadpy.agent.hooks.base import HookedTask, HookState, Prepared, TaskHook
from nomadpy.agent.task_env import group_of
from nomadpy.runtime.entropy import Entropy

FILE = "secrets/.agent-values"
# Each key encrypts one message.
_NONCE = bytes(12)


class _Values(msgspec.Struct, frozen=True):
    """The variables of `Prepared`."""

    env: dict[str, str]
    chosen_env: dict[str, str]
    device_env: dict[str, str]
    names: dict[str, str]


class ValuesHook(TaskHook):
    """Must run after every hook that provides variables."""

    name = "values"

    def __init__(self, directories: TaskDirectories, entropy: Entropy) -> None:
        self._directories = directories
        self._entropy = entropy

    async def prepare(self, subject: HookedTask, state: HookState) -> Prepared:
        """See Hook."""
        if not _needs_values(subject):
            return Prepared()
        prepared, key = subject.prepared, self._entropy.token_bytes(32)
        values = _Values(prepared.env, prepared.chosen_env, prepared.device_env, prepared.names)
        data = ChaCha20Poly1305(key).encrypt(_NONCE, msgspec.msgpack.encode(values), None)
        try:
            await self._directories.write(
                subject.alloc.id, subject.task.name, FILE, data, mode=0o444, user=""
            )
        except DirectoryError as cause:
            subject.say(f"The task's variables will not survive a client restart: {cause.message}")
        else:
            await state.save(key)
        return Prepared()

    async def restore(self, subject: HookedTask, state: HookState) -> Prepared:
        """See Hook."""
        if not state.saved:
            return Prepared()
        try:
            data = await self._directories.read(subject.alloc.id, subject.task.name, FILE)
            plaintext = ChaCha20Poly1305(state.saved).decrypt(_NONCE, data or b"", None)
        except InvalidTag, OSError, DirectoryError:
            subject.say(
                f"{FILE} is missing or was changed: services and checks cannot use values from templates and secrets"
                " until the task restarts"
            )
            return Prepared()
        return Prepared(**msgspec.structs.asdict(msgspec.msgpack.decode(plaintext, type=_Values)))


def _needs_values(subject: HookedTask) -> bool:
    """Most tasks do not need them, which saves two writes."""
    prepared, task = subject.prepared, subject.task
    if prepared.chosen_env or prepared.names:
        return True
    resolved_later = (task.services, task.actions, group_of(subject.alloc).services)
    return b"${" in msgspec.json.encode(resolved_later)
