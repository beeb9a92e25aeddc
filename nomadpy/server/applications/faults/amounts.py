"""Parse the magnitude of a fault, and check its duration. Pure."""

import contextlib
from collections.abc import Callable
from typing import NamedTuple

from nomadpy.config.byte_sizes import parse_size
from nomadpy.hcl.durations import parse_duration
from nomadpy.models.faults import KINDS, LONGEST_S, SERVICE_KINDS
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.runtime.units import SECOND

MAX_CHARACTERS = 32


class _Scale(NamedTuple):
    read: Callable[[str], float]
    least: float
    most: float
    words: str


def _seconds(text: str) -> float:
    return parse_duration(text) / SECOND


def _share(text: str) -> float:
    if not text.endswith("%"):
        raise ValueError("a percent sign is required: 0.3 could mean 30% or 0.3%")
    return float(text[:-1]) / 100


_SCALES = {
    "packet-slow": _Scale(_seconds, 0.001, 10, "a delay from 1ms to 10s"),
    "packet-loss": _Scale(_share, 0.0001, 1, "a percentage from 0.01% to 100%"),
    "clock-skew": _Scale(_seconds, -3600, 3600, "a nonzero offset from -1h to 1h"),
    "memory-pressure": _Scale(parse_size, 1 << 20, 1 << 40, "a size from 1MiB to 1TiB"),
    "cpu-pressure": _Scale(int, 1, 256, "a thread count from 1 to 256"),
}
_SCALES |= {"slow": _SCALES["packet-slow"], "loss": _SCALES["packet-loss"]}


def parse_amount(fault: str, text: str) -> float:
    """Return seconds, a fraction, bytes or threads, or 0 if the fault takes no amount. Raises InvalidRequestError."""
    scale, excerpt = _SCALES.get(fault), text[:MAX_CHARACTERS]
    if scale is None:
        if text:
            raise InvalidRequestError(f"{fault} does not take an amount; remove {excerpt!r}")
        return 0.0
    if text == excerpt and text.isprintable():
        with contextlib.suppress(ValueError, OverflowError):
            amount = scale.read(text.strip())
            if amount and scale.least <= amount <= scale.most:
                return amount
    raise InvalidRequestError(
        f"{fault} requires {scale.words}, such as {(KINDS | SERVICE_KINDS)[fault].example}; got {excerpt!r}"
    )


def check_duration(duration_ns: int) -> None:
    """Raise InvalidRequestError unless a fault may last this long."""
    if not SECOND <= duration_ns <= LONGEST_S * SECOND:
        raise InvalidRequestError(f"the fault duration must be between 1 and {LONGEST_S:g} seconds")
