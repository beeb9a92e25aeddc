"""Objects that refer to pods: Service, HorizontalPodAutoscaler and PodDisruptionBudget."""

import itertools
import re

from nomadpy.importers.kubernetes.identity import name_stem
from nomadpy.importers.kubernetes.objects import name_of, quantity, selects, share
from nomadpy.importers.kubernetes.pod import Pod
from nomadpy.importers.model import Endpoint, Scaling, Workload, slug
from nomadpy.importers.report import CLOSED_PORT
from nomadpy.importers.source import Field

Targets = list[tuple[Workload, Pod]]
"""The workloads in the namespace of the object."""
MAX_LINKS = 50
PRIVATE_CLASS = re.compile("internal|intranet|private|tailscale|vpn", re.IGNORECASE)
"""Matches the usual names of load balancer and ingress classes that the internet cannot reach."""
_PRIVATE_ANNOTATION = re.compile(
    r".*(-internal|internal-load-balancer|disable-public-network|-private)=(?!false).*"
    r"|.*load-?balancer.*=(internal|intranet|private)"
    r"|.*load-?balancer-(source-ranges|allow-rules|deny-rules|security-groups|firewall-\w+)=(?!0\.0\.0\.0/0$).+",
    re.IGNORECASE | re.DOTALL,
)
_TYPES = {name: name for name in ("ClusterIP", "NodePort", "LoadBalancer", "ExternalName")}


def add_service(service: Field, targets: Targets) -> None:
    """Add an endpoint for each Service port to every selected pod."""
    spec, name = service["spec"], name_of(service)
    selector = spec["selector"].mapping()
    chosen = [
        target for target in targets if selector and selector.items() <= target[1].labels.items()
    ]
    if not chosen:
        service.skip("it selects no pod in the imported files")
    spec.accept(
        clusterIP="None",
        sessionAffinity="None",
        internalTrafficPolicy="Cluster",
        externalTrafficPolicy="Cluster",
        publishNotReadyAddresses="false",
        ipFamilyPolicy="SingleStack",
        type="ClusterIP",
    )
    spec.accept(ipFamilyPolicy="PreferDualStack", clusterIP="")
    spec["trafficDistribution"].approximate("connections go to any instance, however near it is")
    for family in spec["ipFamilies"].each():
        family.read = family.value == "IPv4"
    if chosen:
        _check_targets(list(spec["ports"]), [pod for _, pod in chosen])
    is_private = bool(chosen) and _is_private_balancer(service)
    for workload, pod in chosen:
        domains = ["", *(f".{pod.namespace}{end}" for end in ("", ".svc", ".svc.cluster.local"))]
        hosts = [name + domain for domain in domains]
        served = [port for port in spec["ports"] if _has_target(port, pod)]
        if list(spec["ports"]) and not served:
            continue
        endpoints = [_endpoint(spec, port, pod) for port in served]
        for endpoint in endpoints:
            endpoint.local = is_private
        is_headless = spec["clusterIP"].value == "None"
        # Pods that lack the first port must not register another one under its name.
        has_first = is_headless or served[:1] == list(spec["ports"])[:1]
        pod.services[service] = {
            f"_{endpoint.port_name}._{'udp' if endpoint.udp else 'tcp'}": (
                pod.group.ports[endpoint.label].inside if is_headless else endpoint.port
            )
            for endpoint in endpoints
        }
        if is_headless:
            # A headless Service resolves directly to the pods, exposing all their ports.
            udp = {endpoint.label for endpoint in endpoints if endpoint.udp} - {
                endpoint.label for endpoint in endpoints if not endpoint.udp
            }
            ports = pod.group.ports.items()
            endpoints = [
                Endpoint("", label, port_spec.inside, udp=label in udp, is_headless=True)
                for label, port_spec in ports
                if port_spec.inside
            ]
        governs = workload.origin["spec"]["serviceName"]
        for at, endpoint in enumerate(endpoints):
            endpoint.service = (
                slug(name, endpoint.port, "udp" if endpoint.udp else "")
                if at or not has_first
                else slug(name)
            )
            endpoint.hosts, endpoint.original = hosts, name
            if governs.value == name:
                endpoint.members = [
                    f"{name_stem(workload.origin)}-{{}}.{name}{end}" for end in domains
                ]
        pod.group.endpoints += endpoints


def _is_private_balancer(service: Field) -> bool:
    """Return whether a load balancer is meant for only some clients, and report the settings that say so."""
    spec = service["spec"]
    if spec["type"].value != "LoadBalancer":
        return False
    restrictions = [
        annotation
        for name, annotation in service["metadata"]["annotations"].entries().items()
        if _PRIVATE_ANNOTATION.fullmatch(f"{name[:320]}={str(annotation.value)[:100]}")
    ]
    ranges = spec["loadBalancerSourceRanges"]
    if ranges.texts() and "0.0.0.0/0" not in ranges.texts():
        restrictions.append(ranges)
    if PRIVATE_CLASS.search(str(spec["loadBalancerClass"].value)):
        restrictions.append(spec["loadBalancerClass"])
    for restriction in restrictions:
        restriction.skip(CLOSED_PORT)
    return bool(restrictions)


def _check_targets(ports: list[Field], pods: list[Pod]) -> None:
    """Charts list the ports of disabled sidecars, but a Service with no working port is a mistake."""
    unserved = [port for port in ports if not any(_has_target(port, pod) for pod in pods)]
    if ports and unserved == ports:
        raise ports[0]["targetPort"].invalid("a port number or the name of a container port")
    for port in unserved:
        port.omit("no selected pod has a port with the name in targetPort")


def _has_target(port: Field, pod: Pod) -> bool:
    """As in Kubernetes, a pod without the named port is not an endpoint of it."""
    target = port["targetPort"].text()
    return not target or target.isdecimal() or target in pod.ports


def _endpoint(spec: Field, port: Field, pod: Pod) -> Endpoint:
    port.ignore("appProtocol")
    port["port"].required()
    target = port["port"] if port["targetPort"].text() in ("", "0") else port["targetPort"]
    endpoint = Endpoint("", pod.port(target), port["port"].port(), port_name=port["name"].text())
    endpoint.udp = port["protocol"].choice({"TCP": False, "UDP": True}, False)
    if endpoint.udp and not pod.in_cluster_network:
        port.blocks("outside the cluster network, pods cannot reach a UDP port by name")
    kind = spec["type"].choice(_TYPES, "ClusterIP")
    if kind == "NodePort" and port["nodePort"].port():
        endpoint.published = port["nodePort"].port()
    elif kind in ("NodePort", "LoadBalancer"):
        pod.unassigned.append((endpoint, port))
    return endpoint


def publish_ports(targets: Targets) -> None:
    """Publish each load balancer's port, or a free one if another service or ingress has it."""
    endpoints = [endpoint for _, pod in targets for endpoint in pod.group.endpoints]
    taken = {(endpoint.published, endpoint.udp) for endpoint in endpoints}
    if any(endpoint.routes for endpoint in endpoints):
        taken |= {(80, False), (443, False)}
    chosen: dict[Field, int] = {}
    waiting = [pair for _, pod in targets for pair in pod.unassigned]
    for endpoint, port in sorted(waiting, key=lambda pair: (pair[1].file, pair[1].line)):
        if port not in chosen:
            numbers = itertools.chain([endpoint.port], itertools.count(8000 + endpoint.port % 1000))
            chosen[port] = next(number for number in numbers if (number, endpoint.udp) not in taken)
            taken.add((chosen[port], endpoint.udp))
            moved = f", because {endpoint.port} is taken" if chosen[port] != endpoint.port else ""
            port.differs(f"every node listens on port {chosen[port]}{moved}")
        endpoint.published = chosen[port]


def add_service_links(targets: Targets) -> None:
    """Set NAME_SERVICE_HOST and NAME_SERVICE_PORT for the services in each pod's namespace, as the kubelet does."""
    links: dict[str, dict[str, str]] = {}
    for _, pod in targets:
        for endpoint in pod.group.endpoints:
            if endpoint.original and not endpoint.is_headless:
                name, namespace_links = (
                    endpoint.original.upper().replace("-", "_"),
                    links.setdefault(pod.namespace, {}),
                )
                namespace_links[f"{name}_SERVICE_HOST"] = endpoint.original
                namespace_links.setdefault(f"{name}_SERVICE_PORT", str(endpoint.port))
    for _, pod in targets:
        namespace_links = dict(sorted(links.get(pod.namespace, {}).items()))
        if not pod.spec["enableServiceLinks"].flag(True) or pod.group.network == "host":
            continue
        if len(namespace_links) > 2 * MAX_LINKS:
            pod.spec.differs(
                f"with over {MAX_LINKS} services, NAME_SERVICE_HOST variables are not set"
            )
            continue
        for container in pod.group.containers:
            container.env = namespace_links | container.env
            container.entrypoint = [
                _with_links(word, namespace_links) for word in container.entrypoint
            ]
            container.args = [_with_links(word, namespace_links) for word in container.args]


def _with_links(word: str, links: dict[str, str]) -> str:
    return re.sub(r"\$\((\w+)\)", lambda match: links.get(match[1], match[0]), word)


def add_autoscaler(autoscaler: Field, targets: Targets) -> None:
    """Add a scaling policy to the autoscaler's target."""
    spec = autoscaler["spec"]
    target = spec["scaleTargetRef"]
    target.ignore("apiVersion")
    key = target["kind"].required(), target["name"].required()
    groups = [
        pod.group for job, pod in targets if (job.origin["kind"].text(), name_of(job.origin)) == key
    ]
    if not groups:
        autoscaler.skip("its target is not in the imported files")
    for group in groups:
        spec["maxReplicas"].required()
        min_replicas, max_replicas = spec["minReplicas"].integer(1), spec["maxReplicas"].integer()
        cooldown_s = spec["behavior"]["scaleDown"]["stabilizationWindowSeconds"].integer(300)
        group.scaling = Scaling(min_replicas, max_replicas, _metrics(spec), cooldown_s)
        group.count = min(max(group.count, min_replicas), max_replicas)


def _metrics(spec: Field) -> dict[str, float]:
    if not list(spec["metrics"]):
        return {"avg_cpu-allocated": spec["targetCPUUtilizationPercentage"].integer(80)}
    metrics: dict[str, float] = {}
    for metric in spec["metrics"]:
        resource = metric["resource"]
        name, target = resource["name"].text(), resource["target"]
        target.ignore("type")
        if metric["type"].text() != "Resource" or name not in ("cpu", "memory"):
            metric.skip(
                "only CPU and memory metrics are imported; use a scaling block for other sources"
            )
        elif percent := target["averageUtilization"] or resource["targetAverageUtilization"]:
            metrics[f"avg_{name}-allocated"] = percent.integer()
        else:
            target["averageValue"].required()
            metrics[f"avg_{name}"] = quantity(target["averageValue"]) * (
                100 if name == "cpu" else 1
            )
    return metrics


def add_budget(budget: Field, targets: Targets) -> None:
    """Set the selected services' minimum availability during drains."""
    spec = budget["spec"]
    groups = [
        pod.group
        for job, pod in targets
        if job.type == "service" and selects(spec["selector"], pod.labels)
    ]
    if not groups:
        budget.omit("it selects no Deployment or StatefulSet in the imported files")
    elif len(groups) > 1:
        budget.differs("the budget applies to each job separately")
    for group in groups:
        min_available = spec["minAvailable"].text()
        min_available = min_available or str(
            max(0, group.count - share(spec["maxUnavailable"], group.count, "1", up=True))
        )
        group.min_up = "" if min_available in ("0", "0%") else min_available
