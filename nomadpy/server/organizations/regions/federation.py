"""Add federation to a server. Without `federated_regions`, nothing runs and other regions are
unreachable.
"""

from nomadpy.rpc.dispatch import Dispatcher
from nomadpy.rpc.methods import regions
from nomadpy.rpc.pool import Pool
from nomadpy.runtime.errors import NomadError, PermissionDeniedError
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.kernel.long_work import RunBlocking
from nomadpy.server.organizations.regions.forwarding import Forwarding
from nomadpy.server.organizations.regions.job_watcher import MultiregionWatcher
from nomadpy.server.organizations.regions.job_writes import MultiregionWrites
from nomadpy.server.organizations.regions.peers import Peers
from nomadpy.server.organizations.regions.replication import Replication, SharedSource
from nomadpy.server.organizations.regions.shared_writes import SharedWrites


class Federation:
    """Forwards calls to other regions, and wraps the handlers whose writes span regions."""

    def __init__(
        self, services: Services, dispatcher: Dispatcher, pool: Pool, run_blocking: RunBlocking
    ) -> None:
        assert dispatcher.guard is not None
        settings = self._settings = services.core.settings
        self._members = services.members
        self.peers = Peers(services.core, services.members, pool)
        self._replication = Replication(services, self.peers, run_blocking)
        dispatcher.register(regions.HELLO, self.peers.handle_hello)
        Forwarding(settings, dispatcher, self.peers)
        SharedSource(services, dispatcher.guard)
        self.multiregion_writes: MultiregionWrites | None = None
        if settings.federated_regions:
            self.multiregion_writes = MultiregionWrites(services)
            services.duties.add(MultiregionWatcher(services, self.peers))
        if settings.replicates_from:
            services.duties.add(self._replication)
            SharedWrites(services, self._replication)

    async def run(self) -> None:
        """Stay in contact with the other regions until canceled."""
        if self._settings.federated_regions:
            await self.peers.run()

    async def join(self, address: str) -> None:
        """Join a server in any region. Raises NomadError."""
        try:
            await self._members.greet(address)
        except PermissionDeniedError:
            try:
                await self.peers.greet(address)
            except NomadError as error:
                raise PermissionDeniedError(
                    f"{error.message}. To join another region, the servers in both regions must "
                    "trust each other's certificates and list each other in server { "
                    "federated_regions }"
                ) from error

    def stats(self) -> dict[str, str]:
        """Return statistics for `agent-info`."""
        source = self._settings.replicates_from or self._settings.region
        return {"authoritative_region": source, **self._replication.stats()}
