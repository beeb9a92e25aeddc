"""The leader duty that emits the servers' spans. Followers apply the same entries, but emit nothing."""

from collections.abc import Callable

from nomadpy.runtime import logs
from nomadpy.server.kernel.core import Core
from nomadpy.server.kernel.leader.duty import Duty
from nomadpy.state.engine.changes import ChangeSet
from nomadpy.tracing.spans import Emit
lazy from nomadpy.server.workloads.scheduling.spans import spans_of

log = logs.get(__name__)


class Tracer(Duty):
    """Turns each applied entry into spans."""

    name = "tracer"

    def __init__(
        self, core: Core, emit: Emit, is_enabled: Callable[[], bool] = lambda: True
    ) -> None:
        self._core = core
        self._emit = emit
        self._is_enabled = is_enabled

    def changed(self, changes: ChangeSet) -> None:
        """See Duty."""
        if not self._is_enabled():
            return
        try:
            for span in spans_of(changes, self._core.snapshot(), self._core.clock.now_ns()):
                self._emit(span)
        except Exception:
            # Tracing must not stop the log from being applied.
            log.exception("failed to trace log entry", index=changes.index)

    async def run(self) -> None:
        """See Duty. The exporter does the background work."""
