"""Alloc.ScheduleState: task schedules, which are a Nomad Enterprise feature."""

from typing import Never

from nomadpy.models import calls
from nomadpy.models.envelope import Answer
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import allocs
from nomadpy.runtime.errors import DefiniteError
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.reads.query import Found, check_uuid
from nomadpy.state.engine.snapshot import Snapshot


class TaskSchedules:
    """Rejects reads and writes, as Nomad Community Edition does."""

    def __init__(self, services: Services) -> None:
        self._queries = services.queries
        services.router.register(allocs.SCHEDULE_STATE, self.refuse)
        services.router.register(allocs.SET_SCHEDULE_STATE, self.refuse)

    async def refuse(self, _: CallContext, request: calls.Read) -> Answer:
        """Reject the request as Enterprise-only, or report that the allocation does not exist."""
        check_uuid(request.id, "alloc")

        def read(snapshot: Snapshot) -> Found:
            if snapshot.alloc(request.id) is None:
                return Found(index=snapshot.table_index("allocs"), missing="alloc not found")
            _enterprise_only()

        return await self._queries.answer(request.options, [("table", "allocs")], read)


def _enterprise_only() -> Never:
    raise DefiniteError("Enterprise only")
