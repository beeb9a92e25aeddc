"""The complete client: the core (core_agent.py), and the list of its features."""

from collections.abc import Awaitable, Callable, Mapping

from nomadpy.agent.backups import feature as backups
from nomadpy.agent.consul import feature as consul
from nomadpy.agent.core_agent import CoreAgent, CoreExtensions, CoreOverrides
from nomadpy.agent.csi import feature as csi
from nomadpy.agent.csi.host import PluginHost
from nomadpy.agent.drivers.base import Driver
from nomadpy.agent.endpoints import TaskLogs
from nomadpy.agent.images import feature as images
from nomadpy.agent.network import feature as network
from nomadpy.agent.node.registration import Fingerprint
from nomadpy.agent.run_files import feature as run_files
from nomadpy.agent.settings import AgentConfig
from nomadpy.agent.vault import feature as vault
from nomadpy.agent.vault.api_hook import VaultListeners
from nomadpy.agent.vault.task_vaults import Connect
from nomadpy.agent.volumes import feature as volumes
from nomadpy.agent.workers import feature as workers
from nomadpy.agent.workers.exchange import OpenExchange
from nomadpy.models.nodes.stats import HostStats
from nomadpy.rpc.caller import Caller
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.entropy import Entropy


class Overrides(CoreOverrides, frozen=True, kw_only=True):
    """Also replaces what the features connect to."""

    connect_vault: Connect | None = None
    csi_host: PluginHost | None = None
    open_worker: OpenExchange | None = None


class Extensions(CoreExtensions, frozen=True, kw_only=True):
    """Also has what the daemon connects to the features."""

    vault_listeners: Callable[[], VaultListeners] | None = None


class Agent(CoreAgent):
    """A client with every feature."""

    def __init__(
        self,
        config: AgentConfig,
        *,
        caller: Caller,
        drivers: Mapping[str, Driver],
        fingerprint: Fingerprint,
        host_stats: Callable[[], Awaitable[HostStats]],
        task_logs: TaskLogs,
        clock: Clock,
        entropy: Entropy,
        extensions: Extensions | None = None,
        overrides: Overrides | None = None,
    ) -> None:
        """See CoreAgent."""
        self._extensions = extensions or Extensions()
        self._overrides = overrides or Overrides()
        super().__init__(
            config,
            caller=caller,
            drivers=drivers,
            fingerprint=fingerprint,
            host_stats=host_stats,
            task_logs=task_logs,
            clock=clock,
            entropy=entropy,
            extensions=extensions,
            overrides=overrides,
        )

    def _add_features(self) -> None:
        """Hooks that share a place in the order run in the order of this list."""
        consul.register(self)
        vault.register(self, self._overrides.connect_vault, self._extensions.vault_listeners)
        self.csi = csi.register(self, self._overrides.csi_host)
        self.storage = volumes.register(self, self.csi.mounts)
        self.volumes = self.storage.volumes
        self.images = images.register(self, self.storage.backups)
        files = run_files.register(self, self.images)
        workers.register(self, files, self._extensions.inside, self._overrides.open_worker)
        self.backup_policy = backups.register(self, self.storage.backups)
        network.register(self)
