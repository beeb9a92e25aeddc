"""Exponential backoff. This imports nothing, so that the pure core and the proxy process can use it."""

TYPE_CHECKING = False
if TYPE_CHECKING:
    from nomadpy.runtime.entropy import Entropy

_MAX_DOUBLINGS = 32


def doubled(first: float, limit: float, times: int = 1) -> float:
    """Return a delay after this many more failures, for callers that store the delay or the count themselves."""
    return min(first * (1 << min(times, _MAX_DOUBLINGS)), limit)


class Backoff:
    """Retry delays that double up to a limit. Call `reset` after a success."""

    def __init__(
        self, entropy: Entropy | None = None, *, first_s: float = 0.5, most_s: float = 15.0
    ) -> None:
        """With `entropy`, each delay is a random value between half and all of the current backoff."""
        self._entropy, self._first_s, self._max_s = entropy, first_s, most_s
        self._next_s = first_s

    def next_s(self) -> float:
        delay_s, self._next_s = self._next_s, doubled(self._next_s, self._max_s)
        return self._entropy.uniform(delay_s / 2, delay_s) if self._entropy else delay_s

    def reset(self) -> None:
        self._next_s = self._first_s
