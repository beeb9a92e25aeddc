"""Keep the values of a running task's `secret` blocks for the next agent process, whose health checks need them.

The file is in the task's secrets directory, which is in memory. It is encrypted, because the task can read and write there.
"""

import hashlib

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

from nomadpy.agent.hooks.base import HookedTask, HookState
from nomadpy.agent.template import saved_state
from nomadpy.agent.template.task_templates import TemplateParts
from nomadpy.runtime.errors import NomadError

_FILE = "secrets/.secret_values"
_NONCE_BYTES = 12


async def save(
    parts: TemplateParts, subject: HookedTask, state: HookState, values: dict[str, str]
) -> None:
    """Store the values under a key that is derived from the hook's state. A failure does not keep the task from starting."""
    nonce = parts.entropy.token_bytes(_NONCE_BYTES)
    sealed = nonce + _cipher(state).encrypt(nonce, msgspec.msgpack.encode(values), None)
    try:
        await parts.directories.write(
            subject.alloc.id, subject.task.name, _FILE, sealed, mode=0o444, user=""
        )
    except (OSError, NomadError) as error:
        subject.say(f"Checks that use secrets will fail after an agent restart: {error}")


async def load(parts: TemplateParts, subject: HookedTask, state: HookState) -> dict[str, str]:
    """Return the saved values, or none if the file is missing or was changed."""
    try:
        data = await parts.directories.read(subject.alloc.id, subject.task.name, _FILE) or b""
        plaintext = _cipher(state).decrypt(data[:_NONCE_BYTES], data[_NONCE_BYTES:], None)
    except InvalidTag, ValueError, OSError, NomadError:
        return {}
    return msgspec.msgpack.decode(plaintext, type=dict[str, str])


def _cipher(state: HookState) -> ChaCha20Poly1305:
    memory = saved_state.decode(state.saved)
    if memory is None:
        raise ValueError("the hook has no saved state")
    return ChaCha20Poly1305(hashlib.sha256(_FILE.encode() + memory.seed).digest())
