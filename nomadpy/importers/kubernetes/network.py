"""Put pods on the cluster network, where Services have DNS names and only published ports are open on the nodes."""

from nomadpy.importers.kubernetes.objects import name_of
from nomadpy.importers.kubernetes.pod import Pod
from nomadpy.importers.kubernetes.services import Targets
from nomadpy.importers.model import DRAIN_S, Endpoint, Group, NetworkPolicy, Rule, reference, slug
from nomadpy.importers.source import Field
from nomadpy.models.network.overlay import BACKEND_ATTRIBUTE
from nomadpy.models.network.service_tags import (
    CLIENT_ADDRESS_TAG,
    CLUSTER_ZONE,
    HEADLESS_TAG,
    HOSTNAME_TAG,
    MAX_PORT_ALIASES,
    NOT_READY_TAG,
    PORT_ALIASES_KEY,
    SRV_TAG,
)

_DOMAIN = f"{CLUSTER_ZONE}.nomad"
_NDOTS = "ndots:4"
"""Enough for the longest relative name, POD.SERVICE.NAMESPACE.svc."""


def join_network(targets: Targets) -> None:
    """Replace the upstreams and host ports that the Services prepared."""
    namespaces = sorted({pod.namespace for _, pod in targets})
    proxied = _alias_ports([pod for _, pod in targets])
    for workload, pod in targets:
        workload.in_cluster_network = True
        group = pod.group
        if group.network == "host":
            continue
        others = tuple(f"{name}/*" for name in namespaces if name != pod.namespace)
        if workload.policy is None:
            _report_isolation(pod)
            workload.policy = NetworkPolicy(others) if others else None
        group.rules.append(Rule(f"attr.{BACKEND_ATTRIBUTE}", "is_set"))
        group.dns_searches = [f"svc.{_DOMAIN}", _DOMAIN]
        if len(pod.namespace) <= 63:
            group.dns_searches.insert(0, f"{pod.namespace.lower()}.svc.{_DOMAIN}")
        group.dns_searches += pod.spec["dnsConfig"]["searches"].texts()
        group.dns_options = [_NDOTS, *map(_dns_option, pod.spec["dnsConfig"]["options"])]
        _add_qualified_name(pod)
        _remove_host_ports(group)
        group.endpoints = [
            endpoint
            for service in pod.services
            for endpoint in _registrations(service, pod, is_proxied=service in proxied)
        ]
        if group.endpoints and workload.type in ("service", "system"):
            group.shutdown_delay_s = max(group.shutdown_delay_s, DRAIN_S)
        elif not group.endpoints and any(container.checks for container in group.containers):
            # Under the job's name, the checks' service could join a Service that does not select it.
            group.endpoints = [Endpoint(slug(workload.id, "probes", longest=63), "")]


def _add_qualified_name(pod: Pod) -> None:
    """List the pod's full name first in /etc/hosts, where `hostname -f` finds it. Clustered applications advertise it."""
    hostname, subdomain = pod.group.hostname, pod.subdomain or pod.spec["subdomain"].text()
    if hostname and subdomain:
        names = f"{hostname}.{subdomain}.{pod.namespace}.svc.cluster.local {hostname}"
        for container in pod.group.containers:
            container.options["extra_hosts"].append(f"{names}:{reference('NOMAD_ALLOC_IP')}")


def _report_isolation(pod: Pod) -> None:
    for service in pod.services:
        service.differs(
            "to let namespaces outside this import connect, add a NetworkPolicy that allows them"
        )


def _dns_option(option: Field) -> str:
    return ":".join([option["name"].required(), *option["value"].texts()])


def _protocol(endpoint: Endpoint) -> str:
    return "udp" if endpoint.udp else "tcp"


def _ports_of(service: Field, pod: Pod) -> list[Endpoint]:
    return [endpoint for endpoint in pod.group.endpoints if endpoint.original == name_of(service)]


def _alias_ports(pods: list[Pod]) -> set[Field]:
    """Redirect each `port` to its `targetPort` inside the pod. Return the Services for which that is impossible."""
    proxied: dict[Field, str] = {}
    for pod in pods:
        ports = pod.group.ports
        taken = {
            (kind, port.inside): port.inside for port in ports.values() for kind in ("tcp", "udp")
        }
        limit = len(taken) + MAX_PORT_ALIASES
        for service in sorted(pod.services, key=name_of):
            requested = {
                (_protocol(endpoint), endpoint.port): ports[endpoint.label].inside
                for endpoint in _ports_of(service, pod)
            }
            if pod.group.network == "host":
                proxied[service] = "its pods use the host's network"
            elif any(taken.get(key, target) != target for key, target in requested.items()):
                proxied[service] = "its pods use one of its port numbers for another target"
            elif len(taken | requested) > limit:
                proxied[service] = f"its pods have over {MAX_PORT_ALIASES} remapped ports"
            else:
                taken |= requested
        aliases = [
            f"{kind}/{port}={to}" for (kind, port), to in sorted(taken.items()) if port != to
        ]
        if aliases:
            pod.group.meta[PORT_ALIASES_KEY] = " ".join(aliases)
    for service, reason in proxied.items():
        service.differs(f"its name works only for TCP and within this import, because {reason}")
    return set(proxied)


def _remove_host_ports(group: Group) -> None:
    for endpoint in group.endpoints:
        endpoint.label = str(group.ports[endpoint.label].inside)
    for check in (check for container in group.containers for check in container.checks):
        check.port = check.port and str(group.ports[check.port].inside)
    group.ports = {label: port for label, port in group.ports.items() if port.static}


def _registrations(service: Field, pod: Pod, *, is_proxied: bool) -> list[Endpoint]:
    """Return the service that holds the name, and one for each port that a proxy or the ingress serves."""
    name, ports = name_of(service), _ports_of(service, pod)
    policy = service["spec"]["externalTrafficPolicy"]
    for endpoint in ports:
        if is_proxied:
            endpoint.service = slug(name, "port", endpoint.port, "udp" if endpoint.udp else "")
        else:
            endpoint.hosts, endpoint.members, endpoint.allow = [], [], []
        if endpoint.published and policy.text() == "Local":
            endpoint.tags.append(CLIENT_ADDRESS_TAG)
            policy.differs(
                "every node accepts connections, but only local pods see the client's address"
            )
    if is_proxied:
        return ports
    dns_name = slug(name, longest=63)
    primary = next((endpoint for endpoint in ports if endpoint.service == dns_name), None)
    primary = primary or Endpoint(dns_name, "", original=name)
    primary.tags += _dns_tags(service, pod)
    primary.fallback = NOT_READY_TAG in primary.tags
    return [
        primary,
        *(port for port in ports if port is not primary and (port.published or port.routes)),
    ]


def _dns_tags(service: Field, pod: Pod) -> list[str]:
    spec = service["spec"]
    is_headless = spec["clusterIP"].value == "None"
    tags = [HEADLESS_TAG] if is_headless else []
    if spec["publishNotReadyAddresses"].flag():
        tags.append(NOT_READY_TAG)
    if pod.group.hostname and name_of(service) in (pod.subdomain, pod.spec["subdomain"].text()):
        tags.append(HOSTNAME_TAG + pod.group.hostname)
    return tags + [f"{SRV_TAG}{name}={port}" for name, port in pod.services[service].items()]
