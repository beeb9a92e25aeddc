"""Serve the storage relay on the loopback address of each `nomadpy postgres` allocation."""

import asyncio
import socket
from collections.abc import Callable

from nomadpy.agent.backups.tasks import PolicyTasks
from nomadpy.agent.hooks.base import AllocHook, HookedAlloc, HookState
from nomadpy.agent.namespace_sockets import socket_in
from nomadpy.agent.network.alloc_networks import AllocNetworks
from nomadpy.models.cluster.backups import RELAY_PORT
from nomadpy.models.job_owner import owning_database

_RETRY_S = 30.0


class BackupRelayHook(AllocHook):
    """It listens before backups are enabled, so that enabling them restarts no database."""

    name = "backup-relay"

    def __init__(self, networks: AllocNetworks, servers: Callable[[], PolicyTasks]) -> None:
        self._networks = networks
        self._servers = servers

    async def run(self, subject: HookedAlloc, state: HookState) -> None:  # noqa: ARG002
        """See Hook."""
        alloc, is_reported = subject.alloc, False
        if not (stanza := owning_database(alloc.job)):
            return
        while record := await asyncio.to_thread(self._networks.noted, alloc.id):
            try:
                await self._serve(
                    self._networks.namespace(record.container), alloc.namespace, stanza
                )
            except OSError as cause:
                if not is_reported:
                    subject.say(
                        f"Failed to set up the relay to the cluster's backup storage: {cause}"
                    )
                is_reported = True
                await asyncio.sleep(_RETRY_S)

    async def _serve(self, netns: str, namespace: str, stanza: str) -> None:
        with socket_in(netns, socket.AF_INET, socket.SOCK_STREAM) as listening:
            listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            listening.setblocking(False)
            listening.bind(("127.0.0.1", RELAY_PORT))
            listening.listen()
            from nomadpy.agent.backups.relay import Relay

            await Relay(namespace, stanza, self._servers()).serve(listening)
