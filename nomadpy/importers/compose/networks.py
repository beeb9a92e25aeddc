"""Put a Compose project on the cluster network: names on every port, and networks as network policy."""

import re

from nomadpy.importers.compose.ports import image_name
from nomadpy.importers.compose.project import Project
from nomadpy.importers.model import DRAIN_S, Endpoint, NetworkPolicy, Workload, slug
from nomadpy.importers.source import Field
from nomadpy.jobspec.validation.network_policy import MAX_ENTRIES
from nomadpy.models.network.policy import VIRTUAL_ZONE
from nomadpy.models.network.service_tags import DNSRR_TAG, PUBLIC_PORTS_KEY

_SENTINEL = re.compile(r"\b(redis|valkey)-sentinel(?![\w.:-])|--sentinel(?![\w=-])")
_REDIS = re.compile(r"^(redis|valkey)\s|\b(redis|valkey)-server\b")
_ANNOUNCES_NAMES = re.compile(r"announce-hostnames\s+yes")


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
    has_sentinel = any(map(_tracks_addresses, bridged.values()))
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
        service["deploy"].accept(endpoint_mode="dnsrr")
        is_dnsrr = str(service["deploy"]["endpoint_mode"].value).lower() == "dnsrr"
        if has_sentinel and _is_redis_server(workload):
            is_dnsrr = _adapt_to_sentinel(workload, is_dnsrr=is_dnsrr, is_swarm=is_swarm)
        tags = [DNSRR_TAG] if is_dnsrr else []
        _use_virtual_addresses(stack, workload, tags, fallback=not is_swarm)
    _add_policies(project, namespace, bridged)


def stay_outside_network(project: Project, workloads: dict[str, Workload]) -> None:
    """Keep private the host ports through which services reach each other without the cluster network."""
    joined = [
        set(workload.origin["networks"].entries() or ["default"])
        for workload in workloads.values()
        if workload.groups[0].network == "bridge"
    ]
    if any(first.isdisjoint(second) for first in joined for second in joined):
        project.root["networks"].blocks(
            "without the cluster network, services that share no network can still reach each other; "
            "run `nomadpy network enable`, and for an existing Swarm stack add -cluster-network"
        )
    for workload in workloads.values():
        group, service = workload.groups[0], workload.origin
        networks = project.root["networks"]
        names = service["networks"].entries() or ["default"]
        if project.inputs.compose_semantics and all(
            networks[name]["internal"].flag() for name in names
        ):
            for name in names:
                networks[name]["internal"].blocks(
                    "without the cluster network, it does not block egress; run `nomadpy network enable`"
                )
            _unpublish(workload)
        group.close_unpublished_ports()


def _adapt_to_sentinel(workload: Workload, *, is_dnsrr: bool, is_swarm: bool) -> bool:
    """Give a Redis server one address at a time, as Compose does. Returns whether its names resolve to that address."""
    deploy = workload.origin["deploy"]
    group = workload.groups[0]
    if not is_dnsrr and (is_swarm or deploy["endpoint_mode"]):
        workload.origin.blocks(
            "Sentinel can count its virtual and real addresses as two servers, and make it a replica of itself; "
            "set deploy.endpoint_mode to dnsrr"
        )
        return False
    if group.update and not deploy["update_config"]:
        group.update = group.update._replace(extra=0)
    return True


def _is_redis_server(workload: Workload) -> bool:
    program = _program(workload)
    return bool(_REDIS.search(program)) and not _SENTINEL.search(program)


def _tracks_addresses(workload: Workload) -> bool:
    """Whether it is a Sentinel that knows its servers by IP address."""
    settings = workload.groups[0].containers[0].settings_text()
    is_sentinel = _SENTINEL.search(_program(workload)) or "sentinel monitor " in settings
    return bool(is_sentinel) and not _ANNOUNCES_NAMES.search(settings)


def _program(workload: Workload) -> str:
    """Return the name of a service's image, a space, and its command."""
    container = workload.groups[0].containers[0]
    command = " ".join([*container.entrypoint, *container.args])
    return f"{image_name(workload.origin)} {command}"


def _unpublish(workload: Workload) -> None:
    group = workload.groups[0]
    for port in group.ports.values():
        port.is_private = True
    for endpoint in group.endpoints:
        if endpoint.published:
            endpoint.published = 0
            workload.origin["ports"].differs("ports are not published on an internal network")


def _use_virtual_addresses(
    stack: str, workload: Workload, tags: list[str], *, fallback: bool
) -> None:
    group = workload.groups[0]
    names = {}
    for name in group.own_names:
        service = slug(stack, name, longest=63)
        if service == re.sub(r"[._]", "-", f"{stack}-{name}".lower()):
            names[service] = Endpoint(
                service, "", original=service, fallback=fallback, tags=[*tags]
            )
        else:
            workload.origin.blocks(f'the name "{name}" does not resolve; use "{service}"')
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
    members = _inactive_members(project) | {job: set(names) for job, names in joined.items()}
    for workload in workloads.values():
        service_networks = joined[workload.id]
        peers = [
            job
            for job, other in members.items()
            if job != workload.id and service_networks.keys() & other
        ]
        if len(peers) > MAX_ENTRIES:
            peers = [job for job in peers if job in joined]
        if external := [network for network in service_networks.values() if _is_external(network)]:
            peers = ["*"]
            for network in external:
                network.differs(
                    "every job in the namespace can connect to its services, and other projects' "
                    "services are named PROJECT-SERVICE"
                )
        elif len(peers) > MAX_ENTRIES:
            peers = ["*"]
            workload.origin.blocks(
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


def _inactive_members(project: Project) -> dict[str, set[str]]:
    """Return the networks of the services in inactive profiles by job ID, because `run` can start them at any time."""
    services = project.root["services"].entries() if project.inputs.compose_semantics else {}
    return {
        project.scoped(name): set(service["networks"].entries() or ["default"])
        for name, service in services.items()
        if name not in project.services and not service["network_mode"]
    }


def _networks(project: Project, service: Field) -> dict[str, Field]:
    """Return the definitions of a service's networks, by name."""
    networks = {}
    for name in service["networks"].entries() or ["default"]:
        if name != "default" and project.inputs.compose_semantics:
            project.declared("networks", name, service["networks"])
        networks[name] = project.root["networks"][name]
    return networks


def _is_external(network: Field) -> bool:
    external = network["external"]
    if external.is_text:
        return external.flag()
    external.ignore("name")
    return bool(external)
