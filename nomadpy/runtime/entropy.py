"""The only source of randomness. Everything else takes an Entropy."""

import os
import random
from collections.abc import MutableSequence, Sequence
from typing import Any, Protocol


class Entropy(Protocol):
    """Randomness as an input, so that a seed can replay a run."""

    def uuid(self) -> str:
        """A random UUID, 36 lower-case characters."""
        ...

    def token_bytes(self, count: int) -> bytes:
        """Return `count` random bytes. Only SystemEntropy is suitable for secrets."""
        ...

    def uniform(self, low: float, high: float) -> float:
        """A float in [low, high]."""
        ...

    def choice[T](self, items: Sequence[T]) -> T:
        """One of `items`, which must not be empty."""
        ...

    def shuffle(self, items: MutableSequence[Any]) -> None:
        """Reorder in place."""
        ...


_UUID_BATCH = 1024
_LAYOUT = b"xxxxxxxx-xxxx-4xxx-vxxx-xxxxxxxxxxxx "
_VARIANTS = bytes.maketrans(b"0123456789abcdef", b"89ab" * 4)


def _uuid_of(drawn: bytes) -> str:
    """Format 16 random bytes as a version 4 UUID (RFC 9562). A plan needs thousands, and `uuid.UUID` is four times slower."""
    digits = drawn.hex()
    variant = digits[16].translate(_VARIANTS)
    return f"{digits[:8]}-{digits[8:12]}-4{digits[13:16]}-{variant}{digits[17:20]}-{digits[20:]}"


def _uuids_of(drawn: bytes) -> list[str]:
    """Return one UUID for each 16 bytes. Each step copies the same digit of all of them."""
    digits, count = drawn.hex().encode(), len(drawn) // 16
    text = bytearray(_LAYOUT * count)
    positions = (position for position, mark in enumerate(_LAYOUT) if mark not in b"- ")
    for digit, position in enumerate(positions):
        column = digits[digit::32]
        if _LAYOUT[position] != ord("4"):
            is_variant = _LAYOUT[position] == ord("v")
            text[position :: len(_LAYOUT)] = column.translate(_VARIANTS) if is_variant else column
    return text.decode().split()


class SystemEntropy:
    """Randomness from the operating system."""

    def __init__(self) -> None:
        self._random = random.SystemRandom()
        # Generated in bulk, because each system call releases the GIL, and a plan needs thousands.
        self._uuid_pool: list[str] = []
        os.register_at_fork(after_in_child=self._uuid_pool.clear)

    def uuid(self) -> str:
        """A random UUID, 36 lower-case characters."""
        try:
            return self._uuid_pool.pop()
        except IndexError:
            first, *rest = _uuids_of(os.urandom(16 * _UUID_BATCH))
            self._uuid_pool.extend(rest)
            return first

    def token_bytes(self, count: int) -> bytes:
        """`count` random bytes."""
        return os.urandom(count)

    def uniform(self, low: float, high: float) -> float:
        """A float in [low, high]."""
        return self._random.uniform(low, high)

    def choice[T](self, items: Sequence[T]) -> T:
        """One of `items`."""
        return self._random.choice(items)

    def shuffle(self, items: MutableSequence[Any]) -> None:
        """Reorder in place."""
        self._random.shuffle(items)


class SeededEntropy:
    """Seeded randomness, for tests and the simulator. Never use it for secrets."""

    def __init__(self, seed: int | str) -> None:
        self._random = random.Random(seed)  # noqa: S311 - not for secrets

    def uuid(self) -> str:
        """Return a deterministic UUID."""
        return _uuid_of(self._random.getrandbits(128).to_bytes(16, "big"))

    def token_bytes(self, count: int) -> bytes:
        """Return `count` deterministic bytes."""
        return self._random.randbytes(count)

    def uniform(self, low: float, high: float) -> float:
        """A float in [low, high]."""
        return self._random.uniform(low, high)

    def choice[T](self, items: Sequence[T]) -> T:
        """One of `items`."""
        return self._random.choice(items)

    def shuffle(self, items: MutableSequence[Any]) -> None:
        """Reorder in place."""
        self._random.shuffle(items)
