"""Trace a connection through the cluster's state for `network check`. Pure; it sends no packets.

Nothing in a result or an error depends on what exists in a namespace that the caller cannot read, except for the verdict on
an IP address, which the caller's task could also get by connecting.
"""

import itertools
from collections.abc import Callable, Iterator, Sequence
from ipaddress import IPv4Address
from typing import NamedTuple

from nomadpy.feature_state.network.alloc_endpoints import endpoint_of
from nomadpy.feature_state.network.node_subnets import cluster_network, contains, node_subnet
from nomadpy.feature_state.network.proxied_services import table_entries, table_of, table_row
from nomadpy.feature_state.network.schema import ALLOC_ENDPOINTS, VIRTUAL_ADDRESSES
from nomadpy.feature_state.network.virtual_addresses import virtual_address
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.jobs.job import find_group, proxied_services_of
from nomadpy.models.network import policy
from nomadpy.models.network.overlay import PROBLEM_ATTRIBUTE, gateway_of
from nomadpy.models.network.policy import AllocEndpoint, CheckedPath, CheckStep, NetworkCheck
from nomadpy.models.nodes.proxy import ProxiedService
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError, PermissionDeniedError
from nomadpy.server.networking.network.proxy_paths import (
    blocked,
    passed,
    proxy_steps,
    upstream_ports,
)
from nomadpy.server.networking.network.proxy_policy import ProxyPolicy
from nomadpy.state.engine.table import prefixed, select
from nomadpy.state.reads import Reads
from nomadpy.state.schema import ALLOCS, SERVICES

MAX_ALLOCATIONS = 10
"""How many allocations are checked at each end."""
_MAX_TEXT = 512
_VIRTUAL_ZONE = ".virtual.nomad"
_SHORT_ID = 8

MayRead = Callable[[str], bool]


class _Target(NamedTuple):
    """A destination: an allocation, or only a label for an address. steps: what is known before policy applies."""

    label: str
    alloc: Allocation | None = None
    steps: tuple[CheckStep, ...] = ()


def check(
    reads: Reads,
    namespace: str,
    source: str,
    to: str,
    may_read: MayRead,
    closed: Sequence[policy.ClosedPorts] = (),
    *,
    strict: bool = False,
) -> NetworkCheck:
    """Check each path from a job or allocation to a service, job, allocation or IPv4 address, with an optional port.

    strict: whether policy also applies to the proxy. Raises InvalidRequestError, NotFoundError or PermissionDeniedError.
    """
    if not 0 < len(source) <= _MAX_TEXT or not 0 < len(to) <= _MAX_TEXT:
        raise InvalidRequestError(f"from and to are required, with at most {_MAX_TEXT} characters")
    name, port = _split_port(to)
    tracer = _Tracer(reads, namespace, may_read, port, closed, strict=strict)
    sources, proxied = tracer.allocations(source), tracer.proxied_service(name)
    paths = []
    for alloc in sources:
        if proxied is not None and tracer.needs_proxy(alloc, proxied):
            paths += tracer.proxy_paths(alloc, proxied)
        else:
            paths += [tracer.path(alloc, target) for target in tracer.targets(name)]
    return NetworkCheck(allowed=all(path.allowed for path in paths), paths=paths)


class _Tracer:
    def __init__(
        self,
        reads: Reads,
        namespace: str,
        may_read: MayRead,
        port: int,
        closed: Sequence[policy.ClosedPorts],
        *,
        strict: bool,
    ) -> None:
        self._strict = strict
        self._closed = closed
        self._reads = reads
        self._config = cluster_network(reads)
        self._namespace = namespace
        self._may_read = may_read
        self._port = port

    # -- resolving names --------------------------------------------------------------------------

    def allocations(self, text: str, kinds: str = "job or allocation") -> list[Allocation]:
        """Return the live allocations of [NAMESPACE/]JOB, or the one with an ID prefix."""
        namespace, name = self._qualified(text)
        allocs = list(self._reads.allocs_by_job(namespace, name))
        if not allocs and len(text) >= _SHORT_ID:
            matches = prefixed(self._reads.rows(ALLOCS), text)
            allocs = [alloc for alloc in matches if self._may_read(alloc.namespace)]
        live = [alloc for alloc in allocs if alloc.client_status not in CLIENT_TERMINAL]
        if not live:
            raise NotFoundError(f"no running {kinds} matches {name!r} in namespace {namespace!r}")
        # Take each group's first allocation before any group's second.
        by_group: dict[str, list[Allocation]] = {}
        for alloc in sorted(live, key=lambda alloc: (alloc.name, alloc.id)):
            by_group.setdefault(alloc.task_group, []).append(alloc)
        rounds = itertools.chain.from_iterable(itertools.zip_longest(*by_group.values()))
        return [alloc for alloc in rounds if alloc is not None][:MAX_ALLOCATIONS]

    def targets(self, text: str) -> list[_Target]:
        """Resolve a destination. A service takes precedence over a job with the same name."""
        if _is_address(text):
            virtual = self._reads.rows(VIRTUAL_ADDRESSES).get(text)
            if virtual is not None and self._may_read(virtual.namespace):
                return self._instances(virtual.namespace, virtual.name)
            owner = self._reads.rows(ALLOC_ENDPOINTS).get(text)
            if owner is not None and self._may_read(owner.profile.namespace):
                alloc = self._reads.alloc(owner.alloc_id)
                return [_Target(self._label(alloc) if alloc else text, alloc)]
            return [_Target(text)]
        if text.endswith(_VIRTUAL_ZONE):
            name, _, namespace = text.removesuffix(_VIRTUAL_ZONE).partition(".")
            text = f"{namespace}/{name}" if namespace else name
        namespace, name = self._qualified(text)
        if virtual_address(self._reads, namespace, name):
            return self._instances(namespace, name)
        allocs = self.allocations(text, "service, job or allocation")
        return [_Target(self._label(alloc), alloc) for alloc in allocs]

    def proxied_service(self, text: str) -> ProxiedService | None:
        """Return the service in the proxies' table with this name, or else the only one of the job with this name."""
        if _is_address(text) or text.endswith(_VIRTUAL_ZONE):
            return None
        key = namespace, name = self._qualified(text)
        job = self._reads.job(namespace, name)
        names = {service.name for service in proxied_services_of(job)} if job else set()
        entries = table_entries(self._reads)
        if key not in entries and len(names) == 1 and not virtual_address(self._reads, *key):
            key = (namespace, names.pop())
        if key not in entries:
            return None
        service = table_row(self._reads, entries[key])
        return ProxyPolicy(self._reads, [service]).restricted()[0] if self._strict else service

    def needs_proxy(self, source: Allocation, service: ProxiedService) -> bool:
        """Whether the connection goes through the proxy, because the cluster network does not offer it."""
        ports = [*upstream_ports(source, service), *filter(None, [service.port])]
        is_direct = endpoint_of(self._reads, source.id) is not None and any(
            endpoint_of(self._reads, instance.alloc_id) for instance in service.instances
        )
        if self._port:
            return self._port in ports and not is_direct
        return service.allow is not None or (bool(ports) and not is_direct)

    def _qualified(self, text: str) -> tuple[str, str]:
        namespace, slash, name = text.partition("/")
        if not slash or self._reads.job(self._namespace, text) is not None:
            return self._namespace, text
        if not self._may_read(namespace):
            raise PermissionDeniedError("Permission denied")
        return namespace, name

    def _serving(self, namespace: str, name: str, address: str) -> list[AllocEndpoint]:
        reads = self._reads
        rows = select(reads.rows(SERVICES), "lowercase_name", (namespace, name.lower()))
        endpoints = (
            endpoint_of(reads, alloc_id) for alloc_id in dict.fromkeys(row.alloc_id for row in rows)
        )
        bound = list(filter(None, endpoints))
        healthy = [endpoint for endpoint in bound if address in endpoint.serves]
        return healthy or [endpoint for endpoint in bound if address in endpoint.standby]

    def _instances(self, namespace: str, name: str) -> list[_Target]:
        address = virtual_address(self._reads, namespace, name)
        serving = self._serving(namespace, name, address)
        if not serving:
            detail = (
                f"{address} has no healthy instance in the cluster network; allocations that started "
                "before their node joined must be replaced"
            )
            return [_Target(f"{namespace}/{name}", steps=(blocked("service", detail),))]
        step = passed("service", f"{name} is {address}; healthy instances: {len(serving)}")
        allocs = (self._reads.alloc(endpoint.alloc_id) for endpoint in serving[:MAX_ALLOCATIONS])
        return [
            _Target(self._label(alloc), alloc, (step,)) for alloc in allocs if alloc is not None
        ]

    def _label(self, alloc: Allocation) -> str:
        return f"{alloc.namespace}/{alloc.job_id} ({alloc.id[:_SHORT_ID]})"

    # -- following a path -------------------------------------------------------------------------

    def path(self, source: Allocation, target: _Target) -> CheckedPath:
        """Return the path through the cluster network."""
        return self._traced(source, target.label, self._steps(source, target))

    def proxy_paths(self, source: Allocation, service: ProxiedService) -> list[CheckedPath]:
        """Return the path through the proxy to each instance."""
        paths = []
        for instance in tuple(service.instances[:MAX_ALLOCATIONS]) or (None,):
            alloc = self._reads.alloc(instance.alloc_id) if instance else None
            label = self._label(alloc) if alloc else f"{service.namespace}/{service.name}"
            steps = proxy_steps(self._reads, source, service, instance)
            paths.append(self._traced(source, label, steps))
        return paths

    def _traced(self, source: Allocation, label: str, route: Iterator[CheckStep]) -> CheckedPath:
        """Keep the steps up to the first that blocks the connection."""
        steps = []
        for step in route:
            steps.append(step)
            if not step.passed:
                break
        return CheckedPath(
            source=self._label(source), destination=label, allowed=steps[-1].passed, steps=steps
        )

    def _steps(self, source: Allocation, target: _Target) -> Iterator[CheckStep]:
        yield self._attachment("source", source)
        origin = endpoint_of(self._reads, source.id)
        assert origin is not None
        yield from target.steps
        if target.alloc is None:
            yield self._address(origin, target.label)
            return
        yield self._attachment("destination", target.alloc)
        end = endpoint_of(self._reads, target.alloc.id)
        assert end is not None
        yield self._policy(origin.profile, end.profile)
        yield self._tunnel(origin.node_id, end.node_id)
        if self._port and source.id != target.alloc.id:
            yield from self._guards(target.alloc)

    def _attachment(self, step: str, alloc: Allocation) -> CheckStep:
        endpoint, node = endpoint_of(self._reads, alloc.id), self._reads.node(alloc.node_id)
        if node is None or node.status in ("down", "disconnected"):
            return blocked(step, f"node {alloc.node_name} is {node.status if node else 'gone'}")
        if endpoint is not None:
            return passed(step, f"{endpoint.address} on node {node.name}")
        group = find_group(alloc.job, alloc.task_group)
        if not self._config.enabled:
            reason = "the cluster network is disabled; run `nomadpy network enable`"
        elif group is None or [network.mode for network in group.networks or ()] != ["bridge"]:
            reason = 'its group needs network { mode = "bridge" }'
        elif problem := (node.attributes or {}).get(PROBLEM_ATTRIBUTE):
            reason = f"node {node.name} cannot join it: {problem}"
        elif alloc.client_status == "pending":
            reason = "it has not started yet"
        else:
            reason = "it started before its node joined; replace it with `nomadpy alloc stop`"
        return blocked(step, f"not in the cluster network: {reason}")

    def _policy(self, source: policy.Profile, destination: policy.Profile) -> CheckStep:
        if not policy.may_connect(source, destination, isolated=self._config.isolate_namespaces):
            if source.is_sandboxed and not policy.matching_entry(destination, source):
                return blocked(
                    "policy", "a chaos preview reaches other jobs only with -allow-outside"
                )
            caller = (
                f'job "{source.job}"' if destination.isolate else f'namespace "{source.namespace}"'
            )
            return blocked(
                "policy",
                f'job "{destination.job}" does not accept connections from {caller}: '
                f'add "{source.names[0]}" to allow_from in its network_policy',
            )
        if destination.implied_entry in source.names:
            return passed("policy", "same job" if destination.isolate else "same namespace")
        entry = policy.matching_entry(source, destination)
        return passed("policy", f'allow_from "{entry}"' if entry else "namespaces are not isolated")

    def _tunnel(self, source_id: str, destination_id: str) -> CheckStep:
        if source_id == destination_id:
            return passed("route", "same node")
        subnets = [node_subnet(self._reads, node_id) for node_id in (source_id, destination_id)]
        known = [subnet for subnet in subnets if subnet is not None]
        if len(known) < len(subnets):
            return blocked("route", "a node has no subnet: see `nomadpy network status`")
        for subnet in known:
            if contains("127.0.0.0/8", subnet.endpoint.address):
                return blocked(
                    "route",
                    f"node {subnet.node_name} announces the loopback address {subnet.endpoint.address}: "
                    "set client { cluster_network { address } }",
                )
        between = f"between {known[0].node_name} and {known[1].node_name}"
        if all(subnet.endpoint.public_key for subnet in known):
            return passed("route", f"WireGuard {between}")
        over_ipv6 = known[0].endpoint.is_ipv6
        has_vxlan = all(subnet.endpoint.accepts_vxlan(over_ipv6=over_ipv6) for subnet in known)
        if self._config.allow_unencrypted and has_vxlan:
            return passed("route", f"VXLAN {between}")
        return blocked("route", f"no tunnel {between}: see `nomadpy network status`")

    def _guards(self, alloc: Allocation) -> Iterator[CheckStep]:
        group, resources = find_group(alloc.job, alloc.task_group), alloc.allocated_resources
        mappings = (resources.shared.ports if resources else None) or ()
        labels = {str(self._port)} | {
            port.label
            for port in mappings
            if (port.to if port.to > 0 else port.value) == self._port
        }
        for holder in (group, *(group.tasks or ())) if group else ():
            for service in holder.services or ():
                if (
                    service.proxy
                    and service.proxy.allow is not None
                    and service.port_label in labels
                ):
                    yield blocked(
                        "port",
                        f'service "{service.name}" has proxy {{ allow }}, so port {self._port} '
                        "accepts only the node's proxy",
                    )

    def _gateway(self, source: policy.Profile) -> CheckStep:
        if source.is_sandboxed and self._port != 53:
            return blocked("policy", "a chaos preview reaches only DNS at the node's gateway")
        services = table_of(self._reads) if self._strict and self._port else []
        listening = [service for service in services if service.port == self._port]
        instances = [
            instance
            for service in ProxyPolicy(self._reads, listening).restricted()
            for instance in service.instances
        ]
        if instances and all(
            instance.callers and set(instance.callers).isdisjoint(source.names)
            for instance in instances
        ):
            return blocked(
                "policy",
                f'the job behind proxy port {self._port} needs "{source.names[0]}" in its allow_from',
            )
        return passed("policy", "the node's gateway address is reachable")

    def _address(self, source: AllocEndpoint, address: str) -> CheckStep:
        """Judge an address that has no owner that the caller may see."""
        config, subnet = self._config, node_subnet(self._reads, source.node_id)
        if subnet is not None and address == gateway_of(subnet.subnet):
            return self._gateway(source.profile)
        if contains(config.cidr, address) or contains(config.service_cidr, address):
            virtual = self._reads.rows(VIRTUAL_ADDRESSES).get(address)
            owners = (
                self._serving(virtual.namespace, virtual.name, address)
                if virtual is not None
                else [self._reads.rows(ALLOC_ENDPOINTS).get(address)]
            )
            isolated = config.isolate_namespaces
            if any(
                owner and policy.may_connect(source.profile, owner.profile, isolated=isolated)
                for owner in owners
            ):
                return passed("policy", "allowed")
            return blocked("policy", f"nothing at {address} accepts connections from this job")
        if any(row.blocks(source.profile, address, self._port) for row in self._closed):
            return blocked(
                "policy", f"nothing at {address}:{self._port} accepts connections from this job"
            )
        egress = source.profile.egress
        if egress is None:
            return passed("egress", "not restricted")
        if block := next((cidr for cidr in egress if contains(cidr, address)), ""):
            return passed("egress", f"allow {block}")
        return blocked("egress", f"{address} is not in the job's egress {{ allow }} list")


def _is_address(text: str) -> bool:
    try:
        IPv4Address(text)
    except ValueError:
        return False
    return True


def _split_port(text: str) -> tuple[str, int]:
    name, colon, port = text.rpartition(":")
    if not colon:
        return text, 0
    if ":" in name or not (port.isascii() and port.isdigit() and 0 < int(port) < 65536):
        raise InvalidRequestError(
            f"invalid destination {text!r}: expected a name or an IPv4 address, with an optional "
            "port from 1 to 65535"
        )
    return name, int(port)
