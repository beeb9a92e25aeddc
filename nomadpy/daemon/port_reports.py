"""Client.ListPorts and Server.ListPorts: report this host's listening sockets and closed ports."""

import asyncio

from msgspec.structs import replace

from nomadpy.config.model import Config
from nomadpy.models.network.exposure import HostPorts, HostPortsRequest
from nomadpy.models.network.perimeter import BY_SETTING
from nomadpy.rpc.dispatch import CallContext
lazy from nomadpy.agent.perimeter.guard import PerimeterGuard
lazy from nomadpy.doctor.listeners import host_ports


class PortReports:
    """guard: None on a server that runs no tasks."""

    def __init__(self, config: Config, guard: PerimeterGuard | None) -> None:
        self._config = config
        self._guard = guard
        self._lock = asyncio.Lock()

    async def handle(self, _context: CallContext, _request: HostPortsRequest) -> HostPorts:
        """A port counts as closed only after its rules were found in the kernel."""
        async with self._lock:
            report = await asyncio.to_thread(self._scan)
        if (guard := self._guard) is None:
            return report
        await guard.apply(verify=True)
        closed = {
            row.port: (guard.enforced.allowed or ()) if row.reason == BY_SETTING else ()
            for rows in guard.enforced.ports.values()
            for row in rows
        }
        problems = [*report.problems, *filter(None, [guard.problem])]
        return replace(report, closed=closed, problems=problems)

    def _scan(self) -> HostPorts:
        return host_ports(self._config)
