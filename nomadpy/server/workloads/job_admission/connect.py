"""Report the parts of a `connect` block that the node's own proxy cannot provide, each by name."""

from collections import Counter
from collections.abc import Callable, Iterator

from nomadpy.jobspec.connect_variables import connect_services
from nomadpy.jobspec.findings.blocks import quoted
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.jobs.service import (
    ConsulGateway,
    ConsulIngressListener,
    ConsulUpstream,
    Service,
)
from nomadpy.models.nodes.proxy import DEFAULT_DATACENTER, REDIRECTED_PREFIX

_ROUTE_BY_HOST = "to route by host name, give the services a proxy block with host_names"
_OWN_DATACENTER = ("${node.datacenter}", "${NOMAD_DC}")
_TRIED_ANYWAY = ("", "localhost", "0.0.0.0")  # noqa: S104 - values of local_service_address
_JOB_VARIABLES = (
    "use only the job's meta and names, such as ${NOMAD_META_key} and ${NOMAD_JOB_NAME}"
)


def connect_errors(service: Service, group: TaskGroup) -> list[str]:
    """Return why a service's `connect` block cannot run."""
    connect = service.connect
    if connect is None:
        return []
    errors = [*_upstream_errors(service), *_expose_errors(service, group)]
    if connect.native or (connect.sidecar_service is None and connect.gateway is None):
        errors.append(_unsupported("native", "use connect { sidecar_service {} }"))
    if connect.gateway is not None:
        errors += _gateway_errors(connect.gateway)
    transparent = service.transparent_proxy
    if transparent is not None and transparent.no_dns:
        errors.append(
            _unsupported("no_dns", "only NAME.virtual.consul goes through the proxy, so remove it")
        )
    bridged = any(network.mode == "bridge" for network in group.networks or ())
    if (transparent is not None or service.exposed_paths) and not bridged:
        errors.append('transparent_proxy and expose require network { mode = "bridge" }')
    return list(dict.fromkeys(errors))


def check_datacenters(job: Job, datacenters: Callable[[], set[str]]) -> tuple[list[str], list[str]]:
    """Return errors and warnings for the upstreams' `datacenter`. datacenters: returns those of this region."""
    requested = {
        (_location(group, service), upstream.datacenter): None
        for group, service in connect_services(job)
        for upstream in service.upstreams
        if upstream.datacenter
    }
    known = datacenters() if requested else set()
    errors, warnings = [], []
    for location, name in requested:
        subject = f"{location}upstream datacenter {quoted(name)}"
        if name not in (*known, *_OWN_DATACENTER, DEFAULT_DATACENTER):
            errors.append(
                f"{subject} is not in this region, and only services in this cluster can be reached; "
                "remove datacenter"
            )
        elif len(known) > 1:
            warnings.append(
                f"{subject} has no effect: an upstream uses the instances in all of the region's "
                "datacenters; give the service a different name in each"
            )
    return errors, warnings


def connect_warnings(job: Job) -> list[str]:
    """Return a warning for each accepted Connect setting that cannot work as written."""
    return [
        _location(group, service) + warning
        for group, service in connect_services(job)
        for warning in (
            *_name_warnings(service),
            *_delivery_warnings(service, group),
            *_expose_errors(service, group),
        )
    ]


def _location(group: TaskGroup, service: Service) -> str:
    return f"group {quoted(group.name)}: service {quoted(service.name)}: "


def _name_warnings(service: Service) -> Iterator[str]:
    for upstream in service.upstreams:
        for text in (upstream.destination_name, upstream.destination_namespace):
            if "${" in text:
                yield (
                    f"servers cannot resolve {quoted(text)}, so the upstream works only if the node "
                    f"resolves it to a service with a connect block; {_JOB_VARIABLES}"
                )


def _delivery_warnings(service: Service, group: TaskGroup) -> Iterator[str]:
    proxy = service.sidecar.proxy if service.sidecar is not None else None
    if proxy is None or not (proxy.local_service_port or proxy.local_service_address):
        return
    if all(network.mode in ("", "host") for network in group.networks or ()):
        yield 'local_service_port and local_service_address have no effect without network { mode = "bridge" }'
    if proxy.local_service_port != service.local_port:
        yield f"local_service_port {proxy.local_service_port} is ignored; use a port between 1 and 65535"
    if proxy.local_service_address not in _TRIED_ANYWAY and not service.local_address:
        yield (
            f"local_service_address {quoted(proxy.local_service_address)} is ignored unless it is a "
            "loopback address: the proxy tries 127.0.0.1, and then the group's own address"
        )


def _unsupported(feature: str, advice: str) -> str:
    return f"connect uses {feature}, which is not supported; {advice}"


def _upstream_errors(service: Service) -> Iterator[str]:
    bindings = Counter(map(_binding, service.upstreams))
    for upstream in service.upstreams:
        remote = upstream.destination_peer or upstream.destination_partition
        if not upstream.destination_name or not 0 < upstream.local_bind_port < 65536:
            yield "an upstream requires destination_name and local_bind_port"
        elif bindings[_binding(upstream)] > 1:
            yield f"two upstreams use local_bind_port {upstream.local_bind_port}"
        elif (
            remote
            or upstream.local_bind_socket_path
            or upstream.destination_type == "prepared_query"
        ):
            yield (
                f'upstream "{upstream.destination_name}": only services in this cluster can be '
                "reached, and only through a port; remove destination_peer, "
                "destination_partition, destination_type and local_bind_socket_path"
            )


def _binding(upstream: ConsulUpstream) -> tuple[str, int]:
    """Return what must be unique among upstreams: the port, and for redirected ones the address too."""
    address = upstream.local_bind_address
    return address if address.startswith(REDIRECTED_PREFIX) else "", upstream.local_bind_port


def _expose_errors(service: Service, group: TaskGroup) -> Iterator[str]:
    labels = {
        port.label
        for network in group.networks or ()
        for port in (*(network.reserved_ports or ()), *(network.dynamic_ports or ()))
    }
    for exposed in service.exposed_paths:
        if exposed.protocol not in ("", "http"):
            yield _unsupported(f'expose with protocol "{exposed.protocol}"', 'use "http"')
        if not exposed.path.startswith(("/", "${")) or not 0 < exposed.local_path_port < 65536:
            yield "an expose path requires local_path_port, and a path that starts with /"
        if exposed.listener_port not in labels and "${" not in exposed.listener_port:
            yield f'expose listener_port "{exposed.listener_port}" is not a port label of the group'


def _gateway_errors(gateway: ConsulGateway) -> Iterator[str]:
    if gateway.terminating is not None:
        yield _unsupported(
            "a terminating gateway", "name the external service as an upstream instead"
        )
    if gateway.mesh is not None:
        yield _unsupported("a mesh gateway", "services can be reached only within their region")
    ingress = gateway.ingress
    if ingress is None:
        if gateway.terminating is None and gateway.mesh is None:
            yield "a gateway requires an ingress block"
        return
    if ingress.tls is not None and ingress.tls.enabled:
        yield _unsupported("an ingress gateway with tls", _ROUTE_BY_HOST)
    if not ingress.listeners:
        yield "an ingress gateway requires a listener"
    for listener in ingress.listeners or ():
        yield from _listener_errors(listener)


def _listener_errors(listener: ConsulIngressListener) -> Iterator[str]:
    """A listener forwards connections to one service, without reading them."""
    services = listener.services or []
    if len(services) != 1 or services[0].name == "*":
        yield _unsupported("an ingress listener without exactly one named service", _ROUTE_BY_HOST)
    for service in services:
        used = {
            "hosts": service.hosts and service.hosts != ["*"],
            "tls": service.tls,
            "request_headers": service.request_headers,
            "response_headers": service.response_headers,
            "max_connections": service.max_connections,
            "max_pending_requests": service.max_pending_requests,
            "max_concurrent_requests": service.max_concurrent_requests,
        }
        for name, value in used.items():
            if value:
                advice = _ROUTE_BY_HOST if name in ("hosts", "tls") else "remove it"
                yield _unsupported(f"an ingress service with {name}", advice)
