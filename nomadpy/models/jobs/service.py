"""Service and check definitions, and registrations of the built-in provider."""

import ipaddress
from typing import Any

import msgspec

from nomadpy.models.base import Duration, Wire, always
from nomadpy.models.consul.catalog import ServiceDetails
from nomadpy.models.jobs.resources import Resources
from nomadpy.models.jobs.task_blocks import LogConfig, VolumeMount, WorkloadIdentity
from nomadpy.models.network.ingress import Ingress


class CheckRestart(Wire, frozen=True, kw_only=True):
    limit: int = 0
    grace: Duration | None = None
    ignore_warnings: bool = False


class ServiceCheck(Wire, frozen=True, kw_only=True, omit_defaults=True):
    name: str = always(lambda: "")
    type: str = always(lambda: "")
    command: str = always(lambda: "")
    args: list[str] | None = always(lambda: None)
    path: str = always(lambda: "")
    protocol: str = always(lambda: "")
    port_label: str = always(lambda: "")
    expose: bool = always(lambda: False)
    address_mode: str = always(lambda: "")
    advertise: str = ""
    interval: Duration = always(lambda: 0)
    timeout: Duration = always(lambda: 0)
    initial_status: str = always(lambda: "")
    notes: str = always(lambda: "")
    tls_server_name: str = always(lambda: "")
    tls_skip_verify: bool = always(lambda: False)
    header: dict[str, list[str] | None] | None = always(lambda: None)
    method: str = always(lambda: "")
    check_restart: CheckRestart | None = always(lambda: None)
    grpc_service: str = always(lambda: "")
    grpc_use_tls: bool = always(lambda: False)
    task_name: str = always(lambda: "")
    success_before_passing: int = always(lambda: 0)
    failures_before_critical: int = always(lambda: 0)
    failures_before_warning: int = always(lambda: 0)
    body: str = always(lambda: "")
    on_update: str = always(lambda: "")
    # Extensions to Nomad, since log format 11.
    strict: bool | None = None
    start_period: Duration | None = None
    initial_delay: Duration | None = None
    fail_deployment: bool | None = None


class ConsulGatewayBindAddress(Wire, frozen=True, kw_only=True):
    name: str = ""
    address: str = ""
    port: int = 0


class ConsulGatewayProxy(Wire, frozen=True, kw_only=True):
    connect_timeout: Duration | None = None
    envoy_gateway_bind_tagged_addresses: bool = False
    envoy_gateway_bind_addresses: dict[str, ConsulGatewayBindAddress] | None = None
    envoy_gateway_no_default_bind: bool = False
    envoy_dns_discovery_type: str = ""
    config: dict[str, Any] | None = None


class ConsulGatewayTLSSDSConfig(Wire, frozen=True, kw_only=True):
    cluster_name: str = ""
    cert_resource: str = ""


class ConsulGatewayTLSConfig(Wire, frozen=True, kw_only=True):
    enabled: bool = False
    tls_min_version: str = ""
    tls_max_version: str = ""
    cipher_suites: list[str] | None = None
    sds: ConsulGatewayTLSSDSConfig | None = None


class ConsulHTTPHeaderModifiers(Wire, frozen=True, kw_only=True):
    add: dict[str, str] | None = None
    set: dict[str, str] | None = None
    remove: list[str] | None = None


class ConsulIngressService(Wire, frozen=True, kw_only=True):
    name: str = ""
    hosts: list[str] | None = None
    tls: ConsulGatewayTLSConfig | None = None
    request_headers: ConsulHTTPHeaderModifiers | None = None
    response_headers: ConsulHTTPHeaderModifiers | None = None
    max_connections: int | None = None
    max_pending_requests: int | None = None
    max_concurrent_requests: int | None = None


class ConsulIngressListener(Wire, frozen=True, kw_only=True):
    port: int = 0
    protocol: str = ""
    services: list[ConsulIngressService] | None = None


class ConsulIngressConfigEntry(Wire, frozen=True, kw_only=True):
    tls: ConsulGatewayTLSConfig | None = None
    listeners: list[ConsulIngressListener] | None = None


class ConsulLinkedService(Wire, frozen=True, kw_only=True):
    name: str = ""
    ca_file: str = msgspec.field(default="", name="CAFile")
    cert_file: str = ""
    key_file: str = ""
    sni: str = ""


class ConsulTerminatingConfigEntry(Wire, frozen=True, kw_only=True):
    services: list[ConsulLinkedService] | None = None


class ConsulGateway(Wire, frozen=True, kw_only=True):
    proxy: ConsulGatewayProxy | None = None
    ingress: ConsulIngressConfigEntry | None = None
    terminating: ConsulTerminatingConfigEntry | None = None
    mesh: dict[str, Any] | None = None


class ConsulExposePath(Wire, frozen=True, kw_only=True):
    path: str = ""
    protocol: str = ""
    local_path_port: int = 0
    listener_port: str = ""


class ConsulExposeConfig(Wire, frozen=True, kw_only=True):
    paths: list[ConsulExposePath] | None = None
    path: list[ConsulExposePath] | None = None


class ConsulMeshGateway(Wire, frozen=True, kw_only=True):
    mode: str = ""


class ConsulUpstream(Wire, frozen=True, kw_only=True):
    destination_name: str = ""
    destination_namespace: str = ""
    destination_peer: str = ""
    destination_partition: str = ""
    destination_type: str = ""
    local_bind_port: int = 0
    datacenter: str = ""
    local_bind_address: str = ""
    local_bind_socket_path: str = ""
    local_bind_socket_mode: str = ""
    mesh_gateway: ConsulMeshGateway | None = None
    config: dict[str, Any] | None = None


class ConsulTransparentProxy(Wire, frozen=True, kw_only=True):
    uid: str = msgspec.field(default="", name="UID")
    outbound_port: int = 0
    exclude_inbound_ports: list[str] | None = None
    exclude_outbound_ports: list[int] | None = None
    exclude_outbound_cid_rs: list[str] | None = msgspec.field(
        default=None, name="ExcludeOutboundCIDRs"
    )
    exclude_u_ids: list[str] | None = None
    no_dns: bool = False


class ConsulProxy(Wire, frozen=True, kw_only=True):
    local_service_address: str = ""
    local_service_port: int = 0
    expose: ConsulExposeConfig | None = None
    expose_config: ConsulExposeConfig | None = None
    upstreams: list[ConsulUpstream] | None = None
    transparent_proxy: ConsulTransparentProxy | None = None
    config: dict[str, Any] | None = None


_NO_PROXY = ConsulProxy()


class ConsulSidecarService(Wire, frozen=True, kw_only=True):
    tags: list[str] | None = None
    port: str = ""
    proxy: ConsulProxy | None = None
    disable_default_tcp_check: bool = msgspec.field(default=False, name="DisableDefaultTCPCheck")
    meta: dict[str, str] | None = None


class SidecarTask(Wire, frozen=True, kw_only=True):
    name: str = ""
    driver: str = ""
    user: str = ""
    config: dict[str, Any] | None = None
    env: dict[str, str] | None = None
    resources: Resources | None = None
    meta: dict[str, str] | None = None
    kill_timeout: Duration | None = None
    log_config: LogConfig | None = None
    shutdown_delay: Duration | None = None
    kill_signal: str = ""
    volume_mounts: list[VolumeMount] | None = None
    identities: list[WorkloadIdentity] | None = None


class ConsulConnect(Wire, frozen=True, kw_only=True):
    native: bool = False
    gateway: ConsulGateway | None = None
    sidecar_service: ConsulSidecarService | None = None
    sidecar_task: SidecarTask | None = None


class ServiceWeights(Wire, frozen=True, kw_only=True):
    passing: int = 0
    warning: int = 0


class ServiceProxy(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """Load balancing for a service on every node. This is an extension to Nomad's service block.

    - port: 0 for a service that has only host names.
    - protocol: tcp or udp.
    - balance: round_robin or least_connections.
    - publish: listen on all addresses, not just those that the node and its tasks can reach.
    - wait: how long a connection waits for an instance. None uses DEFAULT_WAIT_S, and 0 fails immediately.
    - allow: the jobs that can connect, as `job` or `namespace/job`. None allows everyone.
    - host_names: the names to route on the ingress port.
    """

    port: int = 0
    protocol: str = ""
    balance: str = ""
    publish: bool = False
    wait: Duration | None = None
    allow: list[str] | None = None
    host_names: list[str] | None = None


class Service(Wire, frozen=True, kw_only=True, omit_defaults=True):
    name: str = always(lambda: "")
    tags: list[str] | None = always(lambda: None)
    canary_tags: list[str] | None = always(lambda: None)
    enable_tag_override: bool = always(lambda: False)
    port_label: str = always(lambda: "")
    address_mode: str = always(lambda: "")
    address: str = always(lambda: "")
    checks: list[ServiceCheck] | None = always(lambda: None)
    check_restart: CheckRestart | None = None
    connect: ConsulConnect | None = always(lambda: None)
    meta: dict[str, str] | None = always(lambda: None)
    canary_meta: dict[str, str] | None = always(lambda: None)
    tagged_addresses: dict[str, str] | None = always(lambda: None)
    task_name: str = always(lambda: "")
    on_update: str = always(lambda: "")
    identity: WorkloadIdentity | None = always(lambda: None)
    weights: ServiceWeights | None = always(lambda: None)
    provider: str = always(lambda: "")
    cluster: str = always(lambda: "")
    kind: str = always(lambda: "")
    namespace: str = always(lambda: "")
    proxy: ServiceProxy | None = None
    ingress: Ingress | None = None

    @property
    def sidecar(self) -> ConsulSidecarService | None:
        """Return the service's sidecar configuration, which the node's proxy implements."""
        return self.connect.sidecar_service if self.connect is not None else None

    @property
    def upstreams(self) -> list[ConsulUpstream]:
        """The services that the proxy exposes in the group's network. An ingress listener is an upstream on all addresses."""
        upstreams = list(self._sidecar_proxy.upstreams or ())
        gateway = self.ingress_gateway
        for listener in (gateway.listeners or ()) if gateway is not None else ():
            upstreams += [
                ConsulUpstream(
                    destination_name=service.name,
                    local_bind_port=listener.port,
                    local_bind_address="0.0.0.0",  # noqa: S104 - within the group's own network
                )
                for service in (listener.services or ())[:1]
            ]
        return upstreams

    @property
    def ingress_gateway(self) -> ConsulIngressConfigEntry | None:
        """Return the ingress gateway configuration, if the service is a gateway."""
        gateway = self.connect.gateway if self.connect is not None else None
        return gateway.ingress if gateway is not None else None

    @property
    def transparent_proxy(self) -> ConsulTransparentProxy | None:
        """Return the block that lets tasks reach mesh services without listing them as upstreams."""
        return self._sidecar_proxy.transparent_proxy

    @property
    def exposed_paths(self) -> list[ConsulExposePath]:
        """Return the HTTP paths that are reachable without the mesh, under any of their spellings."""
        blocks = filter(None, (self._sidecar_proxy.expose, self._sidecar_proxy.expose_config))
        return [path for block in blocks for path in block.paths or block.path or ()]

    @property
    def local_port(self) -> int:
        """The port that the mesh delivers to in place of the service's own, or 0."""
        port = self._sidecar_proxy.local_service_port
        return port if 0 < port < 65536 else 0

    @property
    def local_address(self) -> str:
        """The loopback address that the mesh delivers to, or "" if the job names none."""
        try:
            address = ipaddress.ip_address(self._sidecar_proxy.local_service_address)
        except ValueError:
            return ""
        return str(address) if address.is_loopback and "%" not in str(address) else ""

    @property
    def _sidecar_proxy(self) -> ConsulProxy:
        return (self.sidecar.proxy if self.sidecar is not None else None) or _NO_PROXY

    @property
    def meshed(self) -> bool:
        """Whether other nodes can reach the service only through its node's proxy."""
        return self.sidecar is not None or (self.proxy is not None and self.proxy.allow is not None)


WITHHELD = "suspect"
"""The status of an instance that gets no traffic because its node is not responding."""
UNVERIFIED = "unverified"
"""The status of a new instance that gets no traffic because it has not passed its release's checks."""
WITHHELD_STATUSES = (WITHHELD, UNVERIFIED)
PASSING_STATUSES = ("", *WITHHELD_STATUSES)
"""The statuses of an instance whose own checks pass."""


class ServiceRegistration(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """A registered service instance. `status` is failure, pending, one of WITHHELD_STATUSES, or "".

    `status` is an extension, so it is omitted when empty.
    """

    id: str = always(lambda: "")
    service_name: str = always(lambda: "")
    namespace: str = always(lambda: "")
    node_id: str = always(lambda: "")
    datacenter: str = always(lambda: "")
    job_id: str = always(lambda: "")
    alloc_id: str = always(lambda: "")
    tags: list[str] | None = always(lambda: None)
    address: str = always(lambda: "")
    port: int = always(lambda: 0)
    create_index: int = always(lambda: 0)
    modify_index: int = always(lambda: 0)
    status: str = ""


class ReportedService(ServiceRegistration, frozen=True, kw_only=True, omit_defaults=True):
    """A registration as its client reports it. The state keeps `details` in a separate table, out of Nomad's view."""

    provider: str = ""
    details: ServiceDetails | None = None


class ServiceRegistrationStub(Wire, frozen=True, kw_only=True):
    service_name: str = ""
    tags: list[str] | None = None


class ServiceRegistrationListStub(Wire, frozen=True, kw_only=True):
    namespace: str = ""
    services: list[ServiceRegistrationStub] | None = None


class AllocCheckStatus(Wire, frozen=True, kw_only=True, omit_defaults=True):
    id: str = always(lambda: "")
    check: str = always(lambda: "")
    group: str = always(lambda: "")
    mode: str = always(lambda: "")
    output: str = always(lambda: "")
    service: str = always(lambda: "")
    task: str = ""
    status: str = always(lambda: "")
    status_code: int = 0
    timestamp: int = always(lambda: 0)
