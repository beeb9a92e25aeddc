"""Bound the memory of large read responses that are waiting to be sent. Equal responses share one copy."""

import contextlib
from collections import Counter
from collections.abc import Hashable, Iterator
from dataclasses import dataclass

from nomadpy.runtime.errors import DefiniteError

LARGE_BYTES = 1 << 20
"""Smaller responses are bounded by the connection limits instead."""
MAX_BYTES = 512 << 20


@dataclass(eq=False)
class _Reservation:
    body: bytes
    senders: int = 0


class ResponseBudget:
    """The large responses that a process is sending."""

    def __init__(self) -> None:
        self._held: list[_Reservation] = []
        self._by_receiver: Counter[Hashable] = Counter()

    @contextlib.contextmanager
    def hold(self, body: bytes, receiver: Hashable) -> Iterator[bytes]:
        """Yield the copy of `body` to send. Raises DefiniteError (429) if it does not fit.

        A receiver's first response always fits, so that one slow reader cannot lock out the others.
        """
        held = next((held for held in self._held if held.body == body), None)
        if held is None:
            total = len(body) + sum(len(held.body) for held in self._held)
            if total > MAX_BYTES and self._by_receiver[receiver]:
                raise DefiniteError(
                    f"the agent is already sending {MAX_BYTES >> 20} MiB of responses; retry later, or request less data",
                    status=429,
                )
            self._held.append(held := _Reservation(body))
        del body
        held.senders += 1
        self._by_receiver[receiver] += 1
        try:
            yield held.body
        finally:
            held.senders -= 1
            if not held.senders:
                self._held.remove(held)
            self._by_receiver[receiver] -= 1
            if not self._by_receiver[receiver]:
                del self._by_receiver[receiver]


RESPONSES = ResponseBudget()
"""Shared by all of the process's listeners."""
