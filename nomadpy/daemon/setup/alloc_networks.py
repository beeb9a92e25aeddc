"""Build this node's allocation networking from its configuration."""

from collections.abc import Callable

from nomadpy.agent.backups.relay_hook import BackupRelayHook
from nomadpy.agent.backups.tasks import PolicyTasks
from nomadpy.agent.fingerprint.run import FINGERPRINTERS, Fingerprinter
from nomadpy.agent.network.alloc_networks import AllocNetworks
from nomadpy.agent.network.consul_api_hook import ConsulApiHook, ConsulListeners
from nomadpy.agent.network.hook import NetworkHook
from nomadpy.agent.overlay.kernel import Kernel
from nomadpy.agent.overlay.membership import Membership
from nomadpy.agent.perimeter.guard import PerimeterGuard
from nomadpy.agent.perimeter.hook import PerimeterHook
from nomadpy.agent.policy.enforcer import PolicyEnforcer
from nomadpy.agent.proxy.controller.local_allocations import Residents
from nomadpy.config.client_options import METADATA_ALLOWED
from nomadpy.config.integrations.consul import consul_of
from nomadpy.config.model import Config
from nomadpy.daemon.setup.client_settings import network_settings
from nomadpy.daemon.setup.network_probe import take_probe
from nomadpy.models.nodes.node import Node
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.event_loop.notifier import ChangeNotifier


class NodeNetworks:
    """Network state shared by a client's fingerprinters and hooks, which use the same plugins and
    firewall tool.
    """

    def __init__(self, config: Config, clock: Clock) -> None:
        self._settings = network_settings(config)
        self._region = config.region
        self._metadata_allowed = METADATA_ALLOWED.read(config.client.options)
        self.membership = Membership()
        self._firewall_reloads = ChangeNotifier()
        self._consul = consul_of(config)
        self._probe = take_probe(self._settings)
        self._plugins, self._firewall = self._probe.plugins, self._probe.firewall
        self._networks = AllocNetworks(self._settings.run_dir, self._plugins, self._firewall, clock)

    def fingerprinters(self) -> dict[str, Fingerprinter]:
        """Return all of the node's fingerprinters, including the one that probes allocation
        networking.
        """
        return {"alloc-networks": self._probe.fingerprint, **FINGERPRINTERS}

    def hook(
        self, node: Callable[[], Node], residents: Residents, policy: PolicyEnforcer | None = None
    ) -> NetworkHook:
        """Return the hook that creates allocation networks. `node` is as the servers know it; see
        NetworkHook for `residents`.
        """
        return NetworkHook(
            self._settings,
            self._networks,
            node,
            region=self._region,
            residents=residents,
            membership=self.membership,
            policy=policy,
            firewall_reloads=self._firewall_reloads,
            resolves_consul=residents.names and bool(self._consul.resolve_dns),
            consul_port=self._consul.dns_port if self._consul.builtin else 0,
        )

    def perimeter_hook(
        self, guard: PerimeterGuard, node_address: Callable[[], str]
    ) -> PerimeterHook:
        """Return the hook that closes private ports."""
        return PerimeterHook(guard, self._networks.noted, node_address, self._metadata_allowed)

    def check_rules(self) -> None:
        """Have every allocation check its firewall rules now, because a reload may have flushed them."""
        self._networks.forget_rules()
        self._firewall_reloads.beat()

    def kernel(self) -> Kernel:
        """Return the host's side of the cluster network."""
        return Kernel(self._settings.run_dir, self._firewall)

    def consul_hook(
        self, listeners: Callable[[], ConsulListeners | None], node_address: Callable[[], str]
    ) -> ConsulApiHook:
        """Return the hook that serves the built-in Consul API in allocation networks."""
        return ConsulApiHook(listeners, self._networks, node_address, self._consul.http_port)

    def backup_relay_hook(self, servers: Callable[[], PolicyTasks]) -> BackupRelayHook:
        """Return the hook that connects databases to the cluster's backup storage."""
        return BackupRelayHook(self._networks, servers)
