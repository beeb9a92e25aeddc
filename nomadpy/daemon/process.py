"""Start and stop an agent's enabled components in order."""

import asyncio
import contextlib
import dataclasses
import functools
import importlib
import shutil
import signal
import socket
import ssl
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from nomadpy.agent.drivers.base import Driver
from nomadpy.agent.servers.link import ClientCaller, LocalLink, caller_of_servers, is_about
from nomadpy.agent.servers.server_list import ServerList
from nomadpy.api.app import create_app
from nomadpy.api.context import EXTRA_CONNECTIONS, ApiConfig
from nomadpy.api.listener.server import ApiServer
from nomadpy.api.listener.task_sockets import TaskSockets, admit_task
from nomadpy.config.addresses import Service
from nomadpy.config.identity.machine import this_machine
from nomadpy.config.integrations.consul import consul_of
from nomadpy.config.interfaces import host_network, require_ipv6_for
from nomadpy.config.keyring import keyring_settings
from nomadpy.config.model import Config
from nomadpy.config.validation import check_tls
from nomadpy.daemon import settings
from nomadpy.daemon.certificates.agent_tls import AgentTls
from nomadpy.daemon.certificates.expiry_report import report_expiry
from nomadpy.daemon.clock_record import load_reading, save_readings
from nomadpy.daemon.diagnostics.alerts import HostChecks, WorkerSender
from nomadpy.daemon.diagnostics.debug_endpoints import Inspection
from nomadpy.daemon.diagnostics.doctor_endpoint import DoctorEndpoint, agent_checks
from nomadpy.daemon.diagnostics.log_export import LogExporter
from nomadpy.daemon.diagnostics.log_file import log_path
from nomadpy.daemon.free_memory import FreeMemory
from nomadpy.daemon.gauges.blocked import BlockedGauges
from nomadpy.daemon.gauges.collect import (
    ClientGauges,
    RuntimeGauges,
    ServerGauges,
    certificate_gauges,
)
from nomadpy.daemon.gauges.jobs import JobSummaryGauges
from nomadpy.daemon.gauges.proxy import ProxyGauges
from nomadpy.daemon.gauges.tasks import TaskGauges
from nomadpy.daemon.leader_contact import track_leader_contact
from nomadpy.daemon.local_node import LocalNode
from nomadpy.daemon.local_users import local_users
from nomadpy.daemon.observability_settings import ObservabilitySettings
from nomadpy.daemon.port_reports import PortReports
from nomadpy.daemon.setup.audit import audit_log
from nomadpy.daemon.setup.observability import span_sender
from nomadpy.daemon.setup.serf_port import open_serf_port
from nomadpy.daemon.setup.server_search import ServerSearch
from nomadpy.daemon.setup.transit_keys import renew_token
from nomadpy.faults.control.handlers import SelfFaults
from nomadpy.faults.control.service_handlers import ServiceFaults
from nomadpy.faults.control.skewed_clock import SkewedClock
from nomadpy.faults.injector.socket_marks import bind_source
from nomadpy.models.access.cipher_suites import openssl_ciphers
from nomadpy.pki.tls import https_server_context, renew_https
from nomadpy.raft.storage.file_operations import RealFiles
from nomadpy.rpc.caller import Caller
from nomadpy.rpc.dispatch import Dispatcher
from nomadpy.rpc.methods.alerts import CHECK_NODE, CHECK_SERVER
from nomadpy.rpc.methods.network_policy import NODE_PORTS, SERVER_PORTS
from nomadpy.rpc.pool import Pool
from nomadpy.rpc.revocation_gate import GatedNetwork
from nomadpy.rpc.tls_network import TLSNetwork, split_address
from nomadpy.runtime import logs
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.errors import ConfigError, NomadError
from nomadpy.runtime.event_loop import reload_signal
from nomadpy.runtime.event_loop.watchdog import Watchdog
from nomadpy.runtime.files.data_dir_lock import lock_data_dir
from nomadpy.runtime.gc_tuning import collect_steadily, without_collections
from nomadpy.runtime.metrics import Registry
from nomadpy.tracing.exporter import SpanExporter

if TYPE_CHECKING:
    from nomadpy.daemon.setup.client_setup import ClientParts
    from nomadpy.daemon.setup.consul_api import BuiltinConsul
    from nomadpy.daemon.setup.server_process import ServerProcess
    from nomadpy.daemon.setup.vault_listeners import TaskVaultListeners

log = logs.get(__name__)

LEAVE_TIMEOUT_S = 15.0
SERVER_ID_FILE = settings.SERVER_ID_FILE
SERVICES: tuple[Service, ...] = ("http", "rpc")


class Node:
    """All components of one agent. `run` serves until canceled."""

    def __init__(self, config: Config) -> None:
        """Build the components without starting them. Raises ConfigError and CorruptionError."""
        self._clock = SkewedClock()
        self._runtime = RuntimeGauges(self._clock)
        self._entropy = SystemEntropy()
        self.config = config
        for warning in check_tls(config):
            log.warning(warning)
        host = self._host_network = host_network(config)
        self._spans = SpanExporter(span_sender(config, config.tracing))
        self._make_data_dir()
        self._lock = lock_data_dir(Path(config.data_dir))
        load_reading(self._clock, Path(config.data_dir))
        self._tls = AgentTls(config, self._clock)
        self._https: ssl.SSLContext | None = None
        self.metrics = Registry(self._clock, _metric_labels(config))
        role = "server" if config.server.enabled else "client"
        self.network = TLSNetwork(
            self._tls.material if config.tls.rpc else None,
            role=role,
            region=config.region,
            federated=config.other_regions,
            prepare=None if config.chaos.enabled is False else self._bind_source,
            local_users=local_users(config),
        )
        self._listen = {service: host.listen(service) for service in SERVICES}
        require_ipv6_for(self._listen["http"])
        if config.server.enabled:
            require_ipv6_for(self._listen["rpc"][:1])
        self._rpc = host.advertise("rpc")
        self._http = host.advertise("http")
        self._machine = str(this_machine(host))
        host.record()
        self.server = self._build_server() if config.server.enabled else None
        # An API call handled by this agent's own client is counted at the API.
        self._agent_calls = Dispatcher(None if config.server.enabled else self.metrics)
        self._task_sockets = TaskSockets()
        self._vault: TaskVaultListeners | None = None
        client = self._build_client() if config.client.enabled else None
        self.agent = client.agent if client else None
        self.drivers: Mapping[str, Driver] = client.drivers if client else {}
        self.proxy = client.proxy if client else None
        self._overlay = client.overlay if client else None
        self._policy = client.policy if client else None
        self._perimeter = client.perimeter if client else None
        self._task_logs = client.task_logs if client else None
        self.servers = client.servers if client else None
        self._pool = client.pool if client else None
        self._attachments = client.attachments if client else None
        self._host = client.host if client else None
        self._usage = client.usage if client else None
        self._search = ServerSearch(config, self.server, self.agent, self.servers, self._entropy)
        self.local = LocalNode(
            config,
            self.metrics,
            server=self.server,
            agent=self.agent,
            servers=self.servers,
            http=self._http,
            rpc=self._rpc,
            reload=self.read_certificates_again,
        )
        calls = self._agent_calls if self.server is None else self.server.dispatcher
        guard = calls.guard
        assert guard is not None  # set with the server, or with the agent
        self._serve_inspection()
        audit = audit_log(
            config, guard.who, address=self._http, clock=self._clock, entropy=self._entropy
        )
        self._observability = ObservabilitySettings(
            config,
            self._clock,
            audit=audit,
            spans=self._spans,
            task_logs=self._task_logs,
            agent=self.agent,
        )
        if self.agent is not None and self.server is None:
            self.agent.extension_points.on_reply.append(
                lambda reply: self._observability.on_heartbeat(reply.settings_index)
            )
        build_app = functools.partial(
            create_app,
            self._api_caller(),
            self.local,
            guard=guard,
            audit=audit,
        )
        api_config = self._api_config()
        self.api = ApiServer(build_app(api_config))
        self._tls.gate.subscribe(self.api.close_revoked)
        if self.agent is not None:
            self._task_sockets.serve(
                build_app(
                    dataclasses.replace(api_config, addresses=(), local_names_only=False),
                    admit=admit_task,
                )
            )
        self._consul: BuiltinConsul | None = (
            self._build_consul(client) if consul_of(config).builtin else None
        )
        self._gauges()
        report_expiry(self._tls.material, self.server, self.agent)

    # -- building ---------------------------------------------------------------------------------------

    def _make_data_dir(self) -> None:
        home = Path(self.config.data_dir)
        try:
            RealFiles().make_directory(str(home))
        except OSError as cause:
            raise ConfigError(f"cannot create data_dir {home}: {cause.strerror}") from cause

    def _build_server(self) -> ServerProcess:
        from nomadpy.daemon.setup.server_setup import build_server
        from nomadpy.server.workloads.scheduling.tracer import Tracer

        process = build_server(
            self.config,
            rpc=self._rpc,
            http=self._http,
            listen=self._listen["rpc"][0],
            network=self.network,
            metrics=self.metrics,
            clock=self._clock,
            entropy=self._entropy,
            gate=self._tls.gate,
            machine=self._machine,
        )
        tracer = Tracer(process.server.core, self._spans.emit, lambda: self._spans.is_enabled)
        process.server.duties.add(tracer)
        return process

    def _build_client(self) -> ClientParts:
        from nomadpy.daemon.setup.client_setup import ClientParts

        client: ClientParts = ClientParts(
            self.config,
            server=self.server,
            http=self._http,
            network=GatedNetwork(self.network, self._tls.gate),
            calls=self._agent_calls,
            task_sockets=self._task_sockets,
            consul_listeners=lambda: None if self._consul is None else self._consul.tasks,
            vault_listeners=lambda: self._vault_listeners(client),
            spans=self._spans,
            machine=self._machine,
            clock=self._clock,
            entropy=self._entropy,
        )
        return client

    def _vault_listeners(self, client: ClientParts) -> TaskVaultListeners:
        from nomadpy.daemon.setup.vault_listeners import TaskVaultListeners

        if self._vault is None:
            self._vault = TaskVaultListeners(
                self.api.context, client.firewall, client.agent.host_ip
            )
        return self._vault

    def _build_consul(self, client: ClientParts | None) -> BuiltinConsul:
        from nomadpy.daemon.setup.consul_api import BuiltinConsul

        return BuiltinConsul(self.config, self.api.context, self._http, client)

    def _serve_inspection(self) -> None:
        debug = self.config.enable_debug
        exporter = LogExporter(lambda: log_path(self.config))
        doctor = DoctorEndpoint(agent_checks(self.config, self._clock), self._clock)
        if self.server is not None:
            Inspection(self.server.dispatcher, debug=debug).serve_server(self.server.server)
            exporter.serve_server(self.server.server)
            doctor.serve_server(self.server.server)
        if (agent := self.agent) is not None:
            Inspection(self._agent_calls, debug=debug).serve_node(lambda: agent.node_id)
            exporter.serve_node(self._agent_calls)
            doctor.serve_node(self._agent_calls)
        self._serve_faults()
        self._serve_alerts()
        ports = PortReports(self.config, self._perimeter)
        if self.server is not None:
            self.server.server.router.register(SERVER_PORTS, ports.handle)
        if self.agent is not None:
            self._agent_calls.register(NODE_PORTS, ports.handle)

    def _serve_alerts(self) -> None:
        checks = HostChecks(self.config, self._clock, self.agent)
        if self.server is not None:
            server = self.server.server
            server.router.register(CHECK_SERVER, checks.handle)
            server.alerts.polls_hosts = True
            if self.agent is not None:
                server.members.failing_dependencies = self.agent.dependencies.report
            server.notifier.sender = WorkerSender()
        if self.agent is not None:
            self._agent_calls.register(CHECK_NODE, checks.handle)

    def _serve_faults(self) -> None:
        agent, config = self.agent, self.config
        faults = SelfFaults(
            config,
            lambda: {} if agent is None else agent.sync.runners,
            self.server_addresses,
            self._clock,
            self._entropy,
            self._api_caller(),
        )
        faults.remove_leftovers()
        if self.server is not None:
            faults.serve_server(self.server.server)
        if agent is not None:
            faults.serve_node(self._agent_calls)
            self._service_faults = ServiceFaults(
                config.data_dir, lambda: agent.sync.runners, self._agent_calls, agent.volumes.ready
            )

    def server_addresses(self) -> list[str]:
        """Return the RPC addresses of the known servers, including this one."""
        if self.server is not None:
            members = [member.hello.rpc for member in self.server.server.members.all()]
            peers = [peer.rpc for peer in self.server.configuration()]
            return list(dict.fromkeys([*members, *peers]))
        return [] if self.servers is None else self.servers.ordered()

    def _bind_source(self, connection: socket.socket, peer_host: str) -> None:
        bind_source(split_address(self._rpc)[0], connection, peer_host)

    def _api_caller(self) -> Caller:
        if self.server is not None:
            return self.server.server
        agent = self.agent
        assert agent is not None
        assert self._pool is not None
        assert self.servers is not None
        return ClientCaller(
            caller_of_servers(self._pool, self.servers),
            self._agent_calls,
            lambda request: is_about(request, agent.node_id, agent.holds),
            region=self.config.region,
            entropy=self._entropy,
        )

    def _api_config(self) -> ApiConfig:
        config = self.config
        if config.tls.http:
            assert self._tls.material is not None
            self._https = https_server_context(
                self._tls.material,
                verify_client=config.tls.verify_https_client,
                minimum=config.tls.tls_min_version.lower(),
                ciphers=openssl_ciphers(config.tls.tls_cipher_suites),
            )
        label = config.ui.label
        has_explicit_limit = "limits.http_max_conns_per_client" in config.origins
        return ApiConfig(
            web_interface=config.ui.enabled,
            web_label=(label.text, label.background_color, label.text_color),
            addresses=tuple(self._listen["http"]),
            tls=self._https,
            is_revoked=self._tls.gate.is_revoked,
            local_users=local_users(config),
            max_connections_per_client=config.limits.http_max_conns_per_client,
            max_extra_connections=0 if has_explicit_limit else EXTRA_CONNECTIONS,
            prometheus=config.telemetry.prometheus_metrics,
            metrics_require_token=config.telemetry.require_token,
            response_headers=tuple(config.http_api_response_headers.items()),
            # If it listens on other addresses, callers use names that it cannot know.
            plain_snapshots=config.dev_mode,
            local_names_only=config.dev_mode
            and all(address.startswith(("127.", "[::1]")) for address in self._listen["http"]),
        )

    def _certificate_gauges(self, registry: Registry) -> None:
        # Certificates are replaced while the node runs.
        if self._tls.material is not None:
            certificate_gauges(registry, self._tls.material, self._clock.now_ns())

    def _gauges(self) -> None:
        metrics, telemetry = self.metrics, self.config.telemetry
        metrics.label_callers = not telemetry.disable_rpc_rate_metrics_labels
        metrics.collect_with(self._runtime.collect)
        metrics.collect_with(self._certificate_gauges)
        metrics.collect_with(self._spans.collect)
        metrics.collect_with(
            lambda registry: registry.gauge(
                "nomad.nomad.agent.http.connections", self.api.connections
            )
        )
        if self.server is not None:
            dispatched = not telemetry.disable_dispatched_job_summary_metrics
            summaries = JobSummaryGauges(metrics, dispatched=dispatched)
            server = ServerGauges(self.server, summaries, BlockedGauges(metrics))
            metrics.collect_with(server.collect)
        if self.agent is not None:
            host_usage = self._host if telemetry.publish_node_metrics else None
            if host_usage is not None:
                metrics.refresh_with(host_usage.refresh)
            metrics.collect_with(ClientGauges(self.agent, host_usage).collect)
            if self._task_logs is not None:
                metrics.collect_with(self._task_logs.collect)
            if self.proxy is not None:
                metrics.refresh_with(self.proxy.refresh)
                metrics.collect_with(ProxyGauges(self.proxy, metrics).collect)
            if telemetry.publish_allocation_metrics:
                with_meta = telemetry.include_alloc_metadata_in_metrics
                keys = telemetry.allowed_metadata_keys_in_metrics if with_meta else None
                tasks = TaskGauges(self.agent, metrics, self._clock, keys)
                metrics.refresh_with(tasks.refresh)
                metrics.collect_with(tasks.collect)

    # -- running ------------------------------------------------------------------------------------------

    async def run(self, started: Callable[[], None] = lambda: None) -> None:
        """Serve until canceled. `started` is called when every port is open."""
        self._runtime.open()
        watchdog = Watchdog(self.metrics, self._clock)
        watchdog.start()
        try:
            if self.server is not None:
                await self.server.open()
                await open_serf_port(self.server.listener, self.config.ports)
            await self.api.start()
            if self._consul is not None:
                await self._consul.start()
            started()
            async with asyncio.TaskGroup() as tasks:
                if self._consul is not None:
                    tasks.create_task(self._consul.run(), name="consul-api")
                if self.server is not None:
                    tasks.create_task(self.server.run(), name="server")
                    transit = keyring_settings(self.config).transit
                    if transit is not None and not transit.disable_renewal:
                        tasks.create_task(renew_token(transit), name="keyring-token")
                    if not self.config.dev_mode:
                        directory = Path(self.config.server.data_dir)
                        contact = track_leader_contact(self.server.server.alerts, directory)
                        tasks.create_task(contact, name="leader-contact")
                    free_memory = FreeMemory(self.server.store)
                    tasks.create_task(free_memory.run(), name="free-memory")
                    tasks.create_task(collect_steadily(self._clock), name="python-gc")
                if self.agent is not None:
                    tasks.create_task(self.agent.run(), name="agent")
                    tasks.create_task(self._service_faults.run(), name="service-faults")
                if self.agent is not None and self._task_logs is not None:
                    restored = self.agent.sync.restored
                    tasks.create_task(self._task_logs.run(restored), name="task-logs")
                if self.agent is not None and self._overlay is not None:
                    tasks.create_task(self._overlay.run(self.agent.loaded), name="cluster-network")
                if self._policy is not None:
                    tasks.create_task(self._policy.run(), name="network-policy")
                if self.agent is not None and self._perimeter is not None:
                    registered = self.agent.registration.registered
                    tasks.create_task(self._perimeter.run(registered), name="perimeter")
                if self.proxy is not None:
                    tasks.create_task(self.proxy.run(), name="service-proxy")
                if self.agent is not None and self.server is not None:
                    tasks.create_task(self._attach_locally(), name="attach")
                if self._attachments is not None:
                    tasks.create_task(self._attachments.run(), name="attachments")
                if self._usage is not None:
                    tasks.create_task(self._usage.run(), name="usage-history")
                tasks.create_task(self._search.run(), name="server-search")
                tasks.create_task(self._spans.run(), name="trace-export")
                follow = (
                    self._observability.follow_server(self.server.server.services)
                    if self.server is not None
                    else self._observability.follow_heartbeats()
                )
                tasks.create_task(follow, name="observability-settings")
                tasks.create_task(
                    save_readings(self._clock, Path(self.config.data_dir)), name="clock-record"
                )
                self._maintain_tls(tasks)
        finally:
            watchdog.stop()
            self._runtime.close()
            if self._consul is not None:
                await self._consul.stop()
            if self._vault is not None:
                await self._vault.stop()
            await self._task_sockets.stop()
            await self.api.stop()
            if self._pool is not None:
                await self._pool.close()
            self._lock.close()

    def _maintain_tls(self, tasks: asyncio.TaskGroup) -> None:
        servers: Caller | tuple[Pool, ServerList]
        if self.server is not None:
            servers = self.server.server
        else:
            assert self._pool is not None
            assert self.servers is not None
            servers = self._pool, self.servers
        self._tls.start(
            tasks,
            servers,
            reload=self.read_certificates_again,
            credentials=None if self.agent is None else self.agent.credentials,
            network=self._host_network,
            entropy=self._entropy,
        )

    async def leave(self) -> None:
        """Remove this server from the Raft configuration before the process exits."""
        if self.server is None:
            return
        try:
            async with asyncio.timeout(LEAVE_TIMEOUT_S):
                await self.server.server.leave()
        except (NomadError, TimeoutError) as error:
            log.warning(
                "the other servers did not confirm the leave; this server is still a member",
                error=str(error),
            )
        else:
            log.info("left the cluster")

    async def _attach_locally(self) -> None:
        """Let the server reach the agent in this process, as soon as the node has its ID."""
        assert self.agent is not None
        assert self.server is not None
        while not self.agent.node_id:  # noqa: ASYNC110 - once, for a few milliseconds
            await asyncio.sleep(0.01)
        link = LocalLink(self._agent_calls, region=self.config.region)
        self.server.server.attach_local(self.agent.node_id, link)

    def listening(self, service: Service) -> list[str]:
        """Where `http` or `rpc` is served."""
        return self._listen[service]

    def reload(self) -> None:
        """Handle SIGHUP. Only certificates can be reloaded at runtime."""
        with contextlib.suppress(ConfigError):  # already logged
            self.read_certificates_again()

    def read_certificates_again(self) -> str:
        """Reload the certificates for new connections, and return a description of the result.
        Raises ConfigError.
        """
        if self._tls.material is None:
            return (
                "nothing to reload: this agent has no certificates; restart it to change its "
                "settings"
            )
        try:
            material = self._tls.read_again()
            if self.config.tls.rpc:
                self.network.reload(material)
            if self._https is not None:
                renew_https(self._https, material)
            self._tls.replaced(material)
        except ConfigError as error:
            log.error("failed to reload certificates; keeping the old ones", error=error.message)
            raise ConfigError(
                f"failed to reload certificates; keeping the old ones: {error.message}"
            ) from error
        report_expiry(material, self.server, self.agent)
        log.info("certificates reloaded")
        return "certificates reloaded; restart the agent to change other settings"


def import_roles(*, server: bool, client: bool) -> None:
    """Load the code of the given roles. Each takes about a fifth of an agent's startup time and memory."""
    with without_collections():
        if server:
            importlib.import_module("nomadpy.daemon.setup.server_setup")
        if client:
            importlib.import_module("nomadpy.daemon.setup.client_setup")


def _metric_labels(config: Config) -> dict[str, str]:
    """Return the labels for every series of this node."""
    if config.telemetry.disable_hostname:
        return {}
    return {"host": config.name if config.telemetry.use_node_name else socket.gethostname()}


def discard_temporary(config: Config) -> None:
    """Remove a dev agent's temporary data directory."""
    if _is_temporary(config):
        shutil.rmtree(config.data_dir, ignore_errors=True)


def _is_temporary(config: Config) -> bool:
    return config.dev_mode and "data_dir" not in config.origins


async def serve(
    node: Node,
    started: Callable[[], None],
    before_exit: Callable[[], Awaitable[None]] | None = None,
    before_leaving: Callable[[], Awaitable[None]] | None = None,
) -> int:
    """Run a node until SIGINT or SIGTERM, and return the exit code. The node keeps serving during `before_exit`.

    before_leaving: runs instead of `before_exit` if the agent is configured to leave the cluster on the signal.
    """
    loop = asyncio.get_running_loop()
    main = asyncio.current_task()
    assert main is not None
    signals: list[int] = []

    leaves = {
        signal.SIGINT: node.config.leave_on_interrupt,
        signal.SIGTERM: node.config.leave_on_terminate,
    }
    leaving: list[asyncio.Task[None]] = []

    async def leave(number: int) -> None:
        is_leaving = leaves[signal.Signals(number)]
        prepare = before_leaving if is_leaving and before_leaving else before_exit
        try:
            if prepare is not None:
                await prepare()
            if is_leaving:
                await node.leave()
        finally:
            main.cancel()

    def stop(number: int) -> None:
        log.info("stopping", signal=signal.Signals(number).name)
        signals.append(number)
        if (before_exit or leaves[signal.Signals(number)]) and not leaving:
            leaving.append(loop.create_task(leave(number), name="leave"))
        else:
            # A second signal skips the graceful shutdown.
            main.cancel()

    for number in (signal.SIGINT, signal.SIGTERM):
        loop.add_signal_handler(number, stop, number)
    reload_signal.deliver_to(lambda: loop.call_soon_threadsafe(node.reload))
    try:
        await node.run(started)
    except asyncio.CancelledError:
        if not signals:
            raise
    finally:
        reload_signal.hold()
    return 0


def describe(node: Node) -> list[tuple[str, str]]:
    """Return the startup summary."""
    config = node.config
    rows: list[tuple[str, Any]] = [
        ("Client", str(config.client.enabled).lower()),
        ("Log Level", config.log_level),
        ("HTTP", " ".join(node.listening("http"))),
        ("RPC", " ".join(node.listening("rpc")) if config.server.enabled else "none"),
        (
            "TLS",
            f"rpc {'on' if config.tls.rpc else 'off'}, http {'on' if config.tls.http else 'off'}",
        ),
        ("Region", f"{config.region} (DC: {config.datacenter})"),
        ("Server", str(config.server.enabled).lower()),
    ]
    if _is_temporary(config):
        rows.append(("Data", "deleted on exit; to keep it, set -data-dir"))
    return [(name, str(value)) for name, value in rows]
