"""Record each leader duty's most recent activity, for `operator loops`."""

import functools
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from typing import Any, Concatenate, Protocol

from nomadpy.models import gotime
from nomadpy.models.cluster.operator import LeaderLoop
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.errors import NomadError
from nomadpy.server.kernel.core import Core


class Rounds:
    """One duty's run count and results since this process started."""

    def __init__(self) -> None:
        self._count = self._failures = 0
        self._in_flight = 0
        self._started_ns = self._duration_ns = 0
        self._error, self._error_ns = "", 0

    @contextmanager
    def one(self, clock: Clock) -> Iterator[None]:
        """Count the enclosed block as one round. Errors propagate."""
        started_s = clock.monotonic()
        self._count += 1
        self._in_flight += 1
        self._started_ns = clock.now_ns()
        try:
            yield
        except NomadError as error:
            self._failures += 1
            self._error, self._error_ns = error.message, clock.now_ns()
            raise
        finally:
            self._in_flight -= 1
            self._duration_ns = int((clock.monotonic() - started_s) * 1e9)

    def summary(self, name: str, *, running: bool) -> LeaderLoop:
        """Return the activity in API form."""
        return LeaderLoop(
            name=name,
            running=running,
            working=self._in_flight > 0,
            rounds=self._count,
            failures=self._failures,
            last_start=gotime.from_ns(self._started_ns),
            last_duration=self._duration_ns,
            last_error=self._error,
            last_error_time=gotime.from_ns(self._error_ns),
        )


class _Worker(Protocol):
    _core: Core

    @property
    def rounds(self) -> Rounds: ...


def counted[Self: _Worker, **Values, Result](
    work: Callable[Concatenate[Self, Values], Coroutine[Any, Any, Result]],
) -> Callable[Concatenate[Self, Values], Coroutine[Any, Any, Result]]:
    """Make each call of a duty's method one round."""

    @functools.wraps(work)
    async def call(duty: Self, /, *values: Values.args, **kwargs: Values.kwargs) -> Result:
        with duty.rounds.one(duty._core.clock):
            return await work(duty, *values, **kwargs)

    return call
