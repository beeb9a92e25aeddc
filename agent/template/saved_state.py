"""Template state for a running task, persisted so that a restarted agent knows what the task has already seen."""

import hashlib
from collections.abc import Mapping
from typing import Any

import msgspec

from nomadpy.jobspec.template.inputs import Input

_RELEASED_KINDS = ("variable", "variables", "service", "services", "file")


class Memory(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """seed: the random seed, and the key for digests. started_ns: the time that templates see.

    environment: the task's variables that templates used. inputs: what they read. read: a digest of those inputs.
    outputs: by destination, digests of the output that the task was notified about. reported: digests of changes
    awaiting a deployment. greeted: whether the first-render scripts have run.
    """

    seed: bytes
    started_ns: int
    environment: dict[str, str] = {}
    inputs: list[Input] = []
    newer_inputs: list[Input] = []
    """Stored apart from `inputs`, because a downgraded agent cannot decode their kinds. Empty in memory."""
    read: bytes = b""
    outputs: dict[str, bytes] = {}
    reported: dict[str, bytes] = {}
    greeted: bool = False

    def __repr__(self) -> str:
        """Omit values that may be secret."""
        return f"Memory({len(self.inputs)} inputs, {len(self.outputs)} outputs)"

    def digest(self, data: bytes) -> bytes:
        """Return a keyed digest of a rendered file, which reveals nothing without the seed."""
        return hashlib.blake2b(data, key=self.seed, digest_size=16).digest()

    def digest_of(self, values: Mapping[Input, Any]) -> bytes:
        """Return a digest of inputs and their values."""
        return self.digest(msgspec.msgpack.encode(sorted(values.items(), key=lambda item: item[0])))


def encode(memory: Memory) -> bytes:
    """Encode the state for storage by the hook."""
    stored = msgspec.structs.replace(
        memory,
        inputs=[item for item in memory.inputs if item.kind in _RELEASED_KINDS],
        newer_inputs=[item for item in memory.inputs if item.kind not in _RELEASED_KINDS],
    )
    return msgspec.msgpack.encode(stored)


def decode(data: bytes) -> Memory | None:
    """Decode stored state. Returns None if there is none."""
    if not data:
        return None
    stored = msgspec.msgpack.decode(data, type=Memory)
    inputs = sorted([*stored.inputs, *stored.newer_inputs])
    return msgspec.structs.replace(stored, inputs=inputs, newer_inputs=[])
