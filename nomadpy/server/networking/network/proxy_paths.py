"""Trace a connection through the service proxies for `network check`. Pure."""

from collections.abc import Iterator

from nomadpy.feature_state.network.alloc_endpoints import profile_of
from nomadpy.jobspec.connect_variables import connect_services
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.job import find_group
from nomadpy.models.network.policy import CheckStep
from nomadpy.models.nodes.proxy import ProxiedInstance, ProxiedService
from nomadpy.state.reads import Reads


def upstream_ports(source: Allocation, service: ProxiedService) -> list[int]:
    """Return the ports at which an allocation's upstreams lead to a service."""
    blocks = connect_services(source.job, source.task_group) if source.job else ()
    return [
        upstream.local_bind_port
        for _, block in blocks
        for upstream in block.upstreams
        if upstream.destination_name == service.name
        and (upstream.destination_namespace or source.namespace) == service.namespace
    ]


def proxy_steps(
    reads: Reads, source: Allocation, service: ProxiedService, instance: ProxiedInstance | None
) -> Iterator[CheckStep]:
    """Yield the steps to one instance, or to a service that has none. They are valid up to the first that fails."""
    node = reads.node(source.node_id)
    if node is None or node.status in ("down", "disconnected"):
        yield blocked("source", f"node {source.node_name} is {node.status if node else 'gone'}")
    yield passed("source", f"on node {source.node_name}")
    yield _listener(source, service)
    if service.allow is not None:
        yield _allow_list(source, service)
    if instance is None:
        yield blocked("service", f"{service.name} has no healthy instance")
        return
    yield passed("service", f"healthy instances: {len(service.instances)}")
    if instance.callers and source.job and _has_own_network(source):
        names = profile_of(source.job).names
        if set(names).isdisjoint(instance.callers):
            yield blocked("policy", f'job "{instance.job}" needs "{names[0]}" in its allow_from')
    yield _route(reads, source, service, instance)


def _listener(source: Allocation, service: ProxiedService) -> CheckStep:
    if ports := upstream_ports(source, service):
        return passed("proxy", f"upstream on local port {ports[0]}")
    if source.job and profile_of(source.job).is_sandboxed:
        return blocked("proxy", "a chaos preview reaches other jobs only with -allow-outside")
    if service.port:
        return passed("proxy", f"port {service.port} of the node's proxy")
    return blocked("proxy", f"{service.name} has no proxy port: add an upstream to it")


def _allow_list(source: Allocation, service: ProxiedService) -> CheckStep:
    if not _has_own_network(source):
        return blocked("allow", 'the proxy identifies only groups with network { mode = "bridge" }')
    qualified = f"{source.namespace}/{source.job_id}"
    # A rule with a slash always starts with a namespace.
    is_local = source.namespace == service.namespace and "/" not in source.job_id
    name = source.job_id if is_local else qualified
    if {name, qualified}.isdisjoint(service.allow or ()):
        return blocked(
            "allow",
            f'service "{service.name}" does not accept this job: add "{name}" to its proxy {{ allow }}',
        )
    return passed("allow", f'the service allows "{name}"')


def _route(
    reads: Reads, source: Allocation, service: ProxiedService, instance: ProxiedInstance
) -> CheckStep:
    if instance.node_id == source.node_id:
        return passed("route", "same node")
    if not (service.meshed and _has_own_network(source)):
        return passed("route", f"from the proxy to {instance.address}, port {instance.port}")
    node = reads.node(instance.node_id)
    name = node.name if node else instance.node_id
    if not instance.via:
        return blocked("route", f"node {name} advertises no proxy address")
    return passed("route", f"mutual TLS between the proxies of {source.node_name} and {name}")


def _has_own_network(alloc: Allocation) -> bool:
    group = find_group(alloc.job, alloc.task_group)
    modes = [network.mode for network in (group.networks if group else None) or ()]
    return any(mode == "bridge" or mode.startswith("cni/") for mode in modes)


def passed(name: str, detail: str) -> CheckStep:
    """Return a step that the connection passes."""
    return CheckStep(name=name, passed=True, detail=detail)


def blocked(name: str, detail: str) -> CheckStep:
    """Return a step that stops the connection."""
    return CheckStep(name=name, passed=False, detail=detail)
