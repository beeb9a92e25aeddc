"""Configure volume backups from the cluster-wide settings, on a client without a block of its own.

The secrets stay in memory. A restarted agent fetches them again, and it needs the servers for a backup in any case.
"""

import asyncio
from collections.abc import Callable

from nomadpy.agent.volumes.backups.restic import read_only, restic_version
from nomadpy.agent.volumes.backups.tasks import BackupTasks
from nomadpy.config.integrations import cluster_settings as rules
from nomadpy.models.cluster.settings import APPLIED_ATTRIBUTE, ClientSettingsRequest
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.methods.cluster_settings import FOR_CLIENT
from nomadpy.runtime import logs
from nomadpy.runtime.errors import ConfigError, NomadError

log = logs.get(__name__)

_CALL_TIMEOUT_S = 15.0
_DETECTION_S = 10.0


class BackupSettings:
    """Fetches the settings when a heartbeat reports a change, so a cluster without any costs no requests."""

    def __init__(
        self,
        caller: Caller,
        credentials: Callable[[], tuple[str, str]],
        publish: Callable[[dict[str, str]], None],
    ) -> None:
        self._caller = caller
        self._credentials = credentials
        self._publish = publish
        self._index = 0
        self._is_configured = False
        self._attributes: dict[str, str] = {}
        self._outdated = asyncio.Event()
        self._detected = asyncio.Event()

    def on_heartbeat(self, settings_index: int) -> None:
        """Note the servers' index. A failed fetch is retried at the next heartbeat."""
        if settings_index != self._index:
            self._outdated.set()

    def on_attributes(self, attributes: dict[str, str]) -> None:
        """Publish the node's backup capabilities for as long as there is a repository."""
        self._attributes = attributes
        self._detected.set()
        self._update_attributes()

    async def run(self, backups: BackupTasks) -> None:
        """Follow the settings, and start `backups` once there is a repository."""
        is_started = False
        async with asyncio.TaskGroup() as tasks:
            while await self._outdated.wait():
                self._outdated.clear()
                try:
                    index = await self._configure(backups)
                except NomadError as error:
                    log.warning("failed to apply cluster settings", error=error.message)
                    continue
                if self._is_configured and not is_started:
                    is_started = True
                    tasks.create_task(backups.run(), name="volume-backup-tasks")
                    # `cluster set` returns once the index is published, and a backup must then work.
                    if await restic_version():
                        detection = tasks.create_task(self._detected.wait(), name="restic")
                        await asyncio.wait([detection], timeout=_DETECTION_S)
                self._index = index
                self._update_attributes()

    async def _configure(self, backups: BackupTasks) -> int:
        node_id, secret_id = self._credentials()
        request = ClientSettingsRequest(node_id=node_id, secret_id=secret_id)
        reply = await self._caller.call(FOR_CLIENT, request, timeout_s=_CALL_TIMEOUT_S)
        # The allow list protects this host, so it is also checked here.
        if error := next(rules.value_errors(reply.values), ""):
            raise ConfigError(error)
        block = rules.volume_backups_block(reply.values)
        backups.configure(
            read_only(block) if reply.is_rehearsal else block,
            reply.earlier_repositories,
            reply.storage,
        )
        self._is_configured = backups.is_configured
        return reply.index

    def _update_attributes(self) -> None:
        attributes = {**self._attributes, APPLIED_ATTRIBUTE: str(self._index)}
        self._publish(attributes if self._is_configured else {})
