"""A server's list of running faults, built from their reports.

The list is not replicated, because faults must be visible and stoppable even after they break
quorum. A restarted server rebuilds it from the next reports.
"""

import asyncio
import collections
import contextlib
import dataclasses

import msgspec

from nomadpy.models.calls import FaultReport, FaultReportReply, FaultStop, Read
from nomadpy.models.envelope import Answer
from nomadpy.models.faults import FaultList, NodeFault
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import faults
from nomadpy.runtime import logs
from nomadpy.runtime.errors import DeadlineError, InvalidRequestError, NomadError, NotFoundError
lazy from nomadpy.server.applications.faults.endpoints import shorten_announcement
lazy from nomadpy.server.server import Server

log = logs.get(__name__)

SILENT_S = 5.0
"""Drop a fault that has not reported for this long. Its process was killed or cannot reach this server."""
STOP_S = 10.0
MAX_FAULTS = 1000
MAX_REPORT_BYTES = 1024


@dataclasses.dataclass
class _Entry:
    fault: NodeFault
    heard_at: float = 0.0
    stop: bool = False
    ended: asyncio.Event = dataclasses.field(default_factory=asyncio.Event)


class ActiveFaults:
    """The running faults known to one server."""

    def __init__(self) -> None:
        self._entries: dict[str, _Entry] = {}
        self._finished: collections.deque[NodeFault] = collections.deque(maxlen=MAX_FAULTS)

    def hear(self, report: FaultReport) -> bool:
        """Record a report and return whether the fault should stop. Raises InvalidRequestError if a limit is exceeded."""
        if len(msgspec.json.encode(report)) > MAX_REPORT_BYTES:
            raise InvalidRequestError(f"a fault report is limited to {MAX_REPORT_BYTES} bytes")
        if report.fault.id not in self._entries:
            self._drop_silent()
            if len(self._entries) >= MAX_FAULTS:
                raise InvalidRequestError(f"a server can track at most {MAX_FAULTS} faults")
        entry = self._entries.setdefault(report.fault.id, _Entry(report.fault))
        entry.heard_at = asyncio.get_running_loop().time()
        if entry.ended.is_set():
            return entry.stop
        # The agent reports the end of a process that was killed, and does not know its effect.
        effect = report.fault.effect or entry.fault.effect
        entry.fault = msgspec.structs.replace(report.fault, ended=report.ended, effect=effect)
        if report.ended:
            self._finished.append(entry.fault)
            entry.ended.set()
        return entry.stop

    def running(self) -> list[NodeFault]:
        """Return the active faults, sorted by node and fault."""
        self._drop_silent()
        active = [entry.fault for entry in self._entries.values() if not entry.ended.is_set()]
        return sorted(active, key=lambda fault: (fault.node, fault.fault))

    def status(self, fault_id: str) -> NodeFault:
        """Return an active or recent fault. Raises NotFoundError."""
        for fault in (*self._finished, *self.running()):
            if fault.id == fault_id:
                return fault
        raise NotFoundError(f"no server has a report of fault {fault_id[:40]!r}")

    async def stop(self, fault_id: str) -> NodeFault:
        """Return when the node has undone the fault. Raises NotFoundError and DeadlineError."""
        self._drop_silent()
        entry = self._entries.get(fault_id)
        if entry is None:
            raise NotFoundError(
                f"fault {fault_id[:40]!r} is not running; it may have already ended"
            )
        entry.stop = True
        try:
            async with asyncio.timeout(STOP_S):
                await entry.ended.wait()
        except TimeoutError as cause:
            raise DeadlineError(
                f"{entry.fault.node} did not confirm within {STOP_S:g} seconds that "
                f"{entry.fault.fault} stopped; the node will still stop it when its duration "
                "expires"
            ) from cause
        log.info("fault stopped", fault=entry.fault.fault, node=entry.fault.node)
        return entry.fault

    def _drop_silent(self) -> None:
        since = asyncio.get_running_loop().time() - SILENT_S
        self._entries = {key: e for key, e in self._entries.items() if e.heard_at >= since}


def serve_board(server: Server) -> None:
    """Create a server's fault list and register its RPC methods."""
    board = ActiveFaults()

    async def report(_: CallContext, request: FaultReport) -> FaultReportReply:
        should_stop = board.hear(request)
        if request.ended and server.core.raft.is_leader:
            await shorten_announcement(server.core, request.fault)
        return FaultReportReply(stop=should_stop)

    async def status(_: CallContext, request: Read) -> Answer:
        if request.flags.get("local") is None:
            with contextlib.suppress(NotFoundError):
                return Answer(body=msgspec.json.encode(board.status(request.id)))
            # This server may have been the fault's target.
            forwarded = msgspec.structs.replace(request, flags={"local": "true"})
            for member in server.members.all():
                with contextlib.suppress(NomadError):
                    return await server.router.call_at(
                        member.hello.rpc, faults.READ, forwarded, timeout_s=1.0
                    )
        return Answer(body=msgspec.json.encode(board.status(request.id)))

    async def listing(_: CallContext, __: Read) -> Answer:
        servers = {m.hello.name: m.hello.http for m in server.members.all() if m.status == "alive"}
        return Answer(body=msgspec.json.encode(FaultList(faults=board.running(), servers=servers)))

    async def stop(_: CallContext, request: FaultStop) -> Answer:
        return Answer(body=msgspec.json.encode(await board.stop(request.id)))

    server.router.register(faults.REPORT, report)
    server.router.register(faults.LIST, listing)
    server.router.register(faults.READ, status)
    server.router.register(faults.STOP, stop)
