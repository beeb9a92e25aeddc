"""Build the client from its configuration, including drivers, the proxy and server connections."""

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from nomadpy.agent.agent import Agent, Extensions
from nomadpy.agent.alloc_dir.host_layout import create_traversable
from nomadpy.agent.alloc_dir.task_dir import let_through
from nomadpy.agent.dns.consul_feed import ConsulFeed
from nomadpy.agent.dns.container_hook import ContainerDnsHook
from nomadpy.agent.dns.feed import NameFeed
from nomadpy.agent.dns.settings import DnsSettings, dns_settings, with_gateways
from nomadpy.agent.drivers.registry import build
from nomadpy.agent.fingerprint.consul import consul_attributes
from nomadpy.agent.fingerprint.cpu import core_mhz, host_cores, warn_of_missing_cores
from nomadpy.agent.fingerprint.run import HostFingerprint
from nomadpy.agent.hooks import read_only_logs
from nomadpy.agent.hooks.order import HookOrder
from nomadpy.agent.hooks.task_api import TaskApiHook
from nomadpy.agent.host_firewall.controller import HostFirewall
from nomadpy.agent.ingress.certificates import Certificates
from nomadpy.agent.ingress.controller import IngressController
from nomadpy.agent.ingress.haproxy import Haproxy
from nomadpy.agent.ingress.settings import ingress_settings
from nomadpy.agent.network import task_interfaces
from nomadpy.agent.network.consul_api_hook import ConsulListeners
from nomadpy.agent.node.saved_files import SavedFilesHook
from nomadpy.agent.node.unsaved_data import UnsavedDataHook
from nomadpy.agent.overlay.controller import Overlay
from nomadpy.agent.perimeter.guard import PerimeterGuard
from nomadpy.agent.perimeter.kernel import PerimeterKernel
from nomadpy.agent.policy.enforcer import PolicyEnforcer
from nomadpy.agent.policy.kernel import PolicyKernel
from nomadpy.agent.policy.raw_sockets import RawSocketsHook
from nomadpy.agent.policy.registry_hook import RegistryHook
from nomadpy.agent.proxy.controller.client import ProxyClient
from nomadpy.agent.proxy.controller.local_allocations import Residents
from nomadpy.agent.proxy.controller.node_proxy import NodeProxy, attribute_of
from nomadpy.agent.proxy.listen_addresses import (
    addresses_of,
    docker_gateways,
    local_addresses,
    settings_of,
)
from nomadpy.agent.resources.stats import HostSampler
from nomadpy.agent.runner.observers import TaskObserver
from nomadpy.agent.runner.task_spans import TaskSpans
from nomadpy.agent.servers.discovery import is_query
from nomadpy.agent.servers.known_servers import remember_servers
from nomadpy.agent.servers.link import Attachments, caller_of_servers
from nomadpy.agent.servers.server_list import ServerList
from nomadpy.agent.services.certificates import NodeProof
from nomadpy.agent.services.connections import open_connections
from nomadpy.agent.task_logs.reader import RotatedLogs
from nomadpy.agent.task_logs.receiver import NodeLabels
from nomadpy.agent.task_logs.service import TaskLogService, live_logs
from nomadpy.agent.vault.api_hook import VaultListeners
from nomadpy.api.listener.task_sockets import TaskSockets
from nomadpy.config import client_options
from nomadpy.config.integrations.consul import consul_of
from nomadpy.config.interfaces import host_ip_addresses
from nomadpy.config.model import Config
from nomadpy.daemon.gauges.collect import (
    HostFigures,
)
from nomadpy.daemon.settings import rpc_address
from nomadpy.daemon.setup.agent_ports import consul_ports, own_ports
from nomadpy.daemon.setup.alloc_networks import NodeNetworks
from nomadpy.daemon.setup.client_settings import (
    agent_config,
    fingerprint_config,
    network_settings,
    overlay_settings,
)
from nomadpy.daemon.setup.devices import build_devices, driver_plugins
from nomadpy.daemon.setup.held_allocations import HeldAllocations
from nomadpy.daemon.setup.host_protection import memory_guard
from nomadpy.daemon.setup.observability import usage_recorder
from nomadpy.daemon.setup.private_paths import private_paths
from nomadpy.models.nodes.host_ports import agent_ports_attribute
from nomadpy.models.nodes.node import Node as NodeFacts
from nomadpy.rpc.acl_guard import Guard
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.dispatch import Dispatcher
from nomadpy.rpc.methods import job_logs, releases, requests, web_certificates
from nomadpy.rpc.network import Network
from nomadpy.rpc.pool import Pool
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import ConfigError
from nomadpy.runtime.network.interface_scan import InterfaceScan
from nomadpy.tracing.exporter import SpanExporter

if TYPE_CHECKING:
    from nomadpy.daemon.setup.server_process import ServerProcess


class ClientParts:
    """A client's components. `servers`, `pool` and `attachments` are None if the agent is also a
    server.
    """

    def __init__(
        self,
        config: Config,
        *,
        server: ServerProcess | None,
        http: str,
        network: Network,
        calls: Dispatcher,
        task_sockets: TaskSockets,
        clock: Clock,
        entropy: Entropy,
        machine: str = "",
        spans: SpanExporter | None = None,
        consul_listeners: Callable[[], ConsulListeners | None] = lambda: None,
        vault_listeners: Callable[[], VaultListeners] | None = None,
    ) -> None:
        """Nothing is started. The agent's endpoints are registered with `calls`. Raises ConfigError."""
        self._config = config
        self._consul = consul_of(config)
        self._server = server
        self._http = http
        self._network = network
        self._calls = calls
        self._task_sockets = task_sockets
        self._clock = clock
        self._entropy = entropy
        self._spans = spans
        self._consul_listeners = consul_listeners
        self._vault_listeners = vault_listeners
        self._machine = machine
        self.servers: ServerList | None = None
        self.pool: Pool | None = None
        self.attachments: Attachments | None = None
        self.agent = self._build_agent()

    def _server_caller(self) -> tuple[Caller, list[str]]:
        """How the agent reaches the servers, and their configured addresses."""
        if self._server is not None:
            return self._server.server, []
        config = self._config
        configured = [*config.client.servers, *config.client.server_join.retry_join]
        addresses = [rpc_address(a, config.ports) for a in configured if not is_query(a)]
        if not configured:
            raise ConfigError(
                "the client has no server addresses: set at least one in client { servers = [...] }"
            )
        self.servers = ServerList(addresses, self._entropy)
        remember_servers(self.servers, Path(config.client.state_dir))
        self.pool = Pool(self._network, self._calls, self._entropy)
        return caller_of_servers(self.pool, self.servers), addresses

    def _build_agent(self) -> Agent:
        config = self._config
        client_options.check_options(config.client.options, config.origin("client.options"))
        caller, addresses = self._server_caller()
        settings = agent_config(config, self._http, addresses, self._machine)
        create_traversable(Path(settings.alloc_dir))
        Path(settings.data_dir).mkdir(mode=0o711, parents=True, exist_ok=True)
        let_through(Path(config.data_dir), Path(settings.alloc_dir))
        speed, users = core_mhz(), config.client.users
        overrides = fingerprint_config(config, self._http)
        warn_of_missing_cores(overrides)
        drivers = self.drivers = build(
            driver_plugins(config.plugins),
            self._clock,
            core_mhz=speed,
            options=config.client.options,
            mock=config.dev_mode or "mock_driver" in config.plugin,
            state_dir=settings.data_dir,
            alloc_dir=settings.alloc_dir,
            chroot=config.client.chroot_env,
            dynamic_ids=range(users.dynamic_user_min, users.dynamic_user_max + 1),
            private=private_paths(config),
            host_cores=host_cores(overrides),
        )
        self.host = HostFigures(
            HostSampler(self._clock, alloc_dir=settings.alloc_dir, core_mhz=speed), self._clock
        )
        networks = NodeNetworks(config, self._clock)
        try:
            chosen = addresses_of(config.client.options)
            reserved = (config.ports.http, config.ports.rpc)
            node_settings = settings_of(config.client.options, reserved)
            deny_local = client_options.DENY_LOCAL.read(config.client.options)
            manage_firewall = client_options.MANAGE_FIREWALL.read(config.client.options)
            protects_logs = client_options.READ_ONLY_LOGS.read(config.client.options)
            ingress = ingress_settings(config.client.options)
            dns = dns_settings(config.client.options, node_settings.kept)
        except ValueError as error:
            raise ConfigError(f"client {{ options }}: {error}") from error
        residents = Residents(config.region, settings.alloc_dir, names=dns is not None)
        resolves = bool(self._consul.resolve_dns)
        self.consul_names = (
            ConsulFeed(caller, lambda: _proof(agent), self._entropy) if resolves else None
        )
        self.unattributed = node_settings.unattributed
        containers = [ContainerDnsHook(residents, docker_gateways)] if resolves and dns else []
        self.task_logs = TaskLogService(
            config.client.task_logs,
            settings.data_dir,
            self._clock,
            self._entropy,
            live=lambda: live_logs(self.agent.sync.runners.values()),
            alloc_root=lambda alloc_id: str(Path(settings.alloc_dir, alloc_id)),
            node=lambda: NodeLabels(
                self.agent.node_id, config.name, config.datacenter, config.region
            ),
        )
        self._calls.register_stream(job_logs.SEARCH, self.task_logs.search)
        usage = self.usage = usage_recorder(
            config, self._calls, self._clock, state_dir=settings.data_dir, core_mhz=speed
        )
        memory = memory_guard(config, self._clock)
        observers: list[TaskObserver] = [memory, usage]
        if (spans := self._spans) is not None:
            observers.append(TaskSpans(spans.emit, self._clock, lambda: spans.is_enabled))
        self.policy: PolicyEnforcer = PolicyEnforcer(
            networks.membership,
            PolicyKernel(),
            caller,
            self._entropy,
            proof=lambda: _proof(agent),
            state_dir=Path(settings.data_dir),
        )
        self.perimeter: PerimeterGuard = PerimeterGuard(
            PerimeterKernel(Path(settings.data_dir), network_settings(config).run_dir),
            caller,
            self._entropy,
            proof=lambda: _proof(agent),
            is_running=self._may_be_running,
            interfaces=InterfaceScan(self._task_interfaces).current,
            state_dir=Path(settings.data_dir),
            membership=networks.membership,
            end_with_agent=settings.destroy_on_exit,
        )
        agent = Agent(
            settings,
            caller=caller,
            drivers=drivers,
            fingerprint=HostFingerprint(
                fingerprint_config(config, self._http),
                drivers,
                self._clock,
                networks.fingerprinters(),
            ),
            host_stats=self.host.fresh,
            task_logs=RotatedLogs(),
            clock=self._clock,
            entropy=self._entropy,
            extensions=Extensions(
                servers=self.servers,
                devices=build_devices(config, self._clock, self._entropy),
                inside=residents.inside_of,
                local_addresses=host_ip_addresses,
                observers=observers,
                memory=memory,
                next_use=usage.next_use,
                vault_listeners=self._vault_listeners,
                before_removal=self.task_logs.retain,
                retained_logs=self.task_logs.read_retained,
                on_reply=lambda reply: self.overlay.hear(exists=reply.cluster_network),
                more_hooks=HookOrder(
                    allocs=(
                        networks.hook(self._known_node, residents, self.policy),
                        networks.perimeter_hook(self.perimeter, self._node_address),
                        networks.consul_hook(self._consul_listeners, self._node_address),
                        networks.backup_relay_hook(lambda: self.agent.backup_policy),
                    ),
                    tasks=(
                        TaskApiHook(self._task_sockets),
                        RawSocketsHook(caller, lambda: _proof(agent)),
                        UnsavedDataHook(drivers),
                        SavedFilesHook(
                            caller,
                            lambda: _proof(agent),
                            memory.report,
                            Path(settings.data_dir, "unsaved-files"),
                        ),
                        *containers,
                        *([read_only_logs.ReadOnlyLogsHook()] if protects_logs else []),
                        *(
                            [RegistryHook(self.policy.current)]
                            if settings.artifacts.confine
                            else []
                        ),
                    ),
                ),
            ),
        )
        self.overlay: Overlay = Overlay(
            overlay_settings(config, self._http),
            networks.membership,
            networks.kernel(),
            caller,
            self._clock,
            self._entropy,
            state_dir=Path(settings.data_dir),
            proof=lambda: _proof(agent),
            node_address=agent.host_ip,
            publish=lambda attributes: agent.publish_attributes("cluster-network", attributes),
            dynamic_ports=range(config.client.min_dynamic_port, config.client.max_dynamic_port + 1),
        )
        agent.publish_attributes(
            "ports", agent_ports_attribute(own_ports(config, node_settings, dns))
        )
        self._consul_attributes = consul_attributes(config, serves_dns=dns is not None)
        agent.publish_attributes("builtin-consul", self._consul_attributes)
        agent.register_endpoints(self._calls)
        self._calls.register(requests.CLIENT_CONNECTIONS, partial(open_connections, agent.memory))
        self._calls.guard = Guard(agent.tokens, self._held_allocations)
        bridge = network_settings(config).bridge
        gateways = InterfaceScan(lambda: local_addresses(bridge))
        haproxy = Haproxy(Path(settings.data_dir) / "ingress")
        self.firewall = HostFirewall(
            Path(settings.data_dir),
            networks.membership,
            lambda: (r.alloc for r in agent.sync.runners.values() if not r.finished.is_set()),
            bridge=bridge,
            agent_ports=consul_ports(config),
            ingress_http_port=ingress.http_port,
            manage=manage_firewall,
            on_reload=lambda: self._check_rules(networks),
            end_with_agent=settings.destroy_on_exit,
        )
        controller = IngressController(
            haproxy,
            Certificates(haproxy.directory, caller, lambda: _proof(agent), self._entropy),
            ingress,
            publish=lambda attributes: agent.publish_attributes("ingress", attributes),
            node_address=agent.host_ip,
            end_with_agent=settings.destroy_on_exit,
        )
        self._calls.register(web_certificates.CHALLENGE, controller.challenge_status)
        self._calls.register(releases.PROBE, controller.probe)
        self._calls.register(releases.PROBE_INSTANCE, controller.probe_instance)
        self._calls.register(requests.CLIENT_FIGURES, controller.access_log.figures)
        self._calls.register(requests.CLIENT_SEARCH, controller.access_log.search)
        self.proxy = NodeProxy(
            ProxyClient(str(Path(settings.data_dir) / "proxy")),
            caller,
            lambda: _proof(agent),
            self._entropy,
            registered=agent.registration.registered,
            settled=agent.settled,
            in_cluster_network=lambda: networks.membership.member is not None,
            addresses=lambda: chosen or local_addresses(bridge),
            residents=residents,
            names=NameFeed(
                caller,
                lambda: _proof(agent),
                self._entropy,
                registered=agent.registration.registered,
                residents=residents,
                settings=dns,
                places=lambda dns_config: self._with_consul(
                    with_gateways(dns_config, gateways.blocking())
                ),
                consul=self.consul_names,
            ),
            region=config.region,
            settings=node_settings,
            errors_changed=lambda problems: agent.publish_attributes(
                "proxy", attribute_of(problems)
            ),
            ingress=controller,
            end_with_agent=settings.destroy_on_exit,
            on_stats=usage.traffic.update,
            on_ingress_counts=usage.traffic.add_ingress,
            deny_local=deny_local,
            node_address=agent.host_ip,
            firewall=self.firewall,
            task_interfaces=InterfaceScan(self._task_interfaces).current,
        )
        agent.dependencies.add_from([self.overlay, self.policy, self.proxy])
        self._calls.register(requests.CLIENT_IN_PROGRESS, self.proxy.requests_in_progress)
        if self.pool is not None and self.servers is not None:
            self.attachments = Attachments(
                self.pool,
                self.servers,
                agent.credentials,
                lambda: agent.registration.heartbeat_ttl_s,
                self._machine,
            )
        return agent

    def withdraw_consul_api(self) -> None:
        """Stop advertising the built-in Consul API, so that jobs that need it get a warning."""
        attributes = dict(self._consul_attributes)
        del attributes["consul.builtin"], attributes["consul.dns.port"]
        self.agent.publish_attributes("builtin-consul", attributes)

    def _check_rules(self, networks: NodeNetworks) -> None:
        self.perimeter.recheck()
        networks.check_rules()

    def _task_interfaces(self) -> task_interfaces.TaskInterfaces:
        return task_interfaces.scan(network_settings(self._config).bridge)

    def _may_be_running(self, alloc_id: str) -> bool:
        sync = self.agent.sync
        runner = sync.runners.get(alloc_id)
        return not runner.is_terminal if runner else not sync.restored.is_set()

    def _node_address(self) -> str:
        return self.agent.host_ip()

    def _with_consul(self, dns: DnsSettings) -> DnsSettings:
        block = self._consul
        api = (self.agent.host_ip(), block.http_port) if block.builtin else None
        return msgspec.structs.replace(dns, consul=bool(block.resolve_dns), consul_api=api)

    def _known_node(self) -> NodeFacts:
        return self.agent.registration.node

    def _held_allocations(self) -> HeldAllocations:
        return HeldAllocations(self.agent.sync.runners)


def _proof(agent: Agent) -> NodeProof:
    node_id, secret_id = agent.credentials()
    return NodeProof(node_id=node_id, secret_id=secret_id)
