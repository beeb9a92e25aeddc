"""Serve the storage relay on the loopback address of each `nomadpy postgres` allocation."""

from __future__ import annotations

import asyncio
import importlib
import socket
from collections.abc import Awaitable, Callable

from nomadpy.agent.hooks.base import AllocHook, HookedAlloc, HookState
from nomadpy.agent.namespace_sockets import socket_in
from nomadpy.agent.network.alloc_networks import AllocNetworks
from nomadpy.models.cluster.backup_calls import RelayGrant
from nomadpy.models.cluster.backups import RELAY_PORT
from nomadpy.models.jobs.job import DATABASE_META

Grants = Callable[[str], Awaitable[RelayGrant]]
"""Returns a namespace's access to the storage."""
_RETRY_S = 30.0


class BackupRelayHook(AllocHook):
    """It listens before backups are enabled, so that enabling them restarts no database."""

    name = "backup-relay"

    def __init__(self, networks: AllocNetworks, grants: Grants) -> None:
        self._networks = networks
        self._grants = grants

    async def run(self, subject: HookedAlloc, state: HookState) -> None:  # noqa: ARG002
        """See Hook."""
        alloc, is_reported = subject.alloc, False
        if not (stanza := ((alloc.job and alloc.job.meta) or {}).get(DATABASE_META)):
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
            # Importing botocore would block the event loop.
            await asyncio.to_thread(importlib.import_module, "botocore.auth")
            from nomadpy.agent.backups.relay import Relay

            await Relay(stanza, lambda: self._grants(namespace)).serve(listening)
