"""Put a Compose project on the cluster network: names on every port, and networks as network policy."""

from __future__ import annotations

import re

from nomadpy.importers.compose.project import Project
from nomadpy.importers.model import DRAIN_S, Endpoint, NetworkPolicy, Workload, slug
from nomadpy.importers.source import Field
from nomadpy.jobspec.validation.network_policy import MAX_ENTRIES
from nomadpy.models.network.policy import VIRTUAL_ZONE
from nomadpy.models.network.service_tags import PUBLIC_PORTS_KEY


def join_network(project: Project, workloads: dict[str, Workload]) -> None:
    """Replace the upstreams that `ports.connect` prepared with virtual addresses."""
    stack, namespace = slug(project.inputs.name), project.inputs.namespace or "default"
    bridged = {
        name: workload
        for name, workload in workloads.items()
        if workload.groups[0].network == "bridge"
    }
    is_swarm = not project.inputs.compose_semantics
    for workload in workloads.values():
        workload.in_cluster_network = is_swarm
    dots = max(
        (n.count(".") for workload in bridged.values() for n in workload.groups[0].own_names),
        default=0,
    )
    if is_swarm:
        # For tasks.SERVICE.
        dots += 1
    for name, workload in bridged.items():
        group, service = workload.groups[0], workload.origin
        group.dns_searches = [f"{stack}.{namespace.lower()}.{VIRTUAL_ZONE}.nomad"]
        # musl does not apply search domains to a name with `ndots` dots.
        group.dns_options = [f"ndots:{dots + 1}"] if dots else []
        for container in group.containers:
            group.dns_searches += container.options.pop("dns_search_domains")
            group.dns_options += container.options.pop("dns_options")
            if len(bridged) > 1 and container.options.pop("dns_servers"):
                service["dns"].skip("only the node's DNS server knows the other services' names")
        if group.count == 1 and not group.hostname and not is_swarm:
            # A program that listens on its service name needs its own address, not the virtual one.
            group.hostname = slug(name)
        if is_swarm and group.endpoints and workload.type in ("service", "system"):
            group.shutdown_delay_s = DRAIN_S
        _use_virtual_addresses(stack, workload, fallback=not is_swarm)
    _add_policies(project, namespace, bridged)


def stay_outside_network(project: Project, workloads: dict[str, Workload]) -> None:
    """Keep private the host ports through which services reach each other without the cluster network."""
    for workload in workloads.values():
        group, service = workload.groups[0], workload.origin
        networks = project.root["networks"]
        names = service["networks"].entries() or ["default"]
        if project.inputs.compose_semantics and all(
            networks[name]["internal"].flag() for name in names
        ):
            service.differs(
                "without the cluster network, an internal network does not block egress"
            )
            _unpublish(workload)
        group.close_unpublished_ports()


def _unpublish(workload: Workload) -> None:
    group = workload.groups[0]
    for port in group.ports.values():
        port.is_private = True
    for endpoint in group.endpoints:
        if endpoint.published:
            endpoint.published = 0
            workload.origin["ports"].differs("ports are not published on an internal network")


def _use_virtual_addresses(stack: str, workload: Workload, *, fallback: bool) -> None:
    group = workload.groups[0]
    names = {}
    for name in group.own_names:
        service = slug(stack, name, longest=63)
        if service == re.sub(r"[._]", "-", f"{stack}-{name}".lower()):
            names[service] = Endpoint(service, "", original=service, fallback=fallback)
        else:
            workload.origin.differs(f'the name "{name}" does not resolve; use "{service}"')
    public = [endpoint for endpoint in group.endpoints if endpoint.published or endpoint.routes]
    for public_endpoint in public:
        suffix = (
            "port",
            public_endpoint.published or public_endpoint.port,
            "udp" if public_endpoint.udp else "",
        )
        public_endpoint.service = slug(workload.id, *suffix, longest=63)
        public_endpoint.label, public_endpoint.hosts, public_endpoint.fallback = (
            str(public_endpoint.port),
            [],
            fallback,
        )
    auth = [endpoint for endpoint in group.endpoints if endpoint.is_forward_auth]
    for endpoint in auth:
        endpoint.label = str(endpoint.port)
    group.endpoints, group.own_names = [*names.values(), *public, *auth], []
    group.ports = {
        label: port for label, port in group.ports.items() if port.static or port.is_public
    }
    if group.ports:
        group.meta[PUBLIC_PORTS_KEY] = " ".join(group.ports)


def _add_policies(project: Project, namespace: str, workloads: dict[str, Workload]) -> None:
    joined = {workload.id: _networks(project, workload.origin) for workload in workloads.values()}
    for workload in workloads.values():
        service_networks = joined[workload.id]
        peers = [
            job
            for job, other in joined.items()
            if job != workload.id and service_networks.keys() & other
        ]
        if external := [network for network in service_networks.values() if _is_external(network)]:
            peers = ["*"]
            for network in external:
                network.differs(
                    "every job in the namespace can connect to its services, and other projects' "
                    "services are named PROJECT-SERVICE"
                )
        elif len(peers) > MAX_ENTRIES:
            peers = ["*"]
            workload.origin.differs(
                f"it has more than {MAX_ENTRIES} peers, so every job in the namespace can connect"
            )
        internal = [network["internal"].flag() for network in service_networks.values()]
        workload.policy = NetworkPolicy(
            tuple(f"{namespace}/{job}" for job in peers),
            isolate=True,
            egress=() if all(internal) else None,
        )
        if all(internal) and project.inputs.compose_semantics:
            _unpublish(workload)


def _networks(project: Project, service: Field) -> dict[str, Field]:
    """Return the definitions of a service's networks, by name."""
    networks = {}
    for name in service["networks"].entries() or ["default"]:
        if name != "default" and project.inputs.compose_semantics:
            project.declared("networks", name, service["networks"])
        networks[name] = project.root["networks"][name]
        networks[name].ignore("name", "attachable", "labels")
        for driver in ("bridge", "overlay"):
            networks[name].accept(driver=driver)
    return networks


def _is_external(network: Field) -> bool:
    external = network["external"]
    if external.is_text:
        return external.flag()
    external.ignore("name")
    return bool(external)
