"""Import NetworkPolicy objects.

Pods reach services by name through the node's proxy, which a job's `network_policy` does not cover. So the callers that a policy
allows are also listed in the `proxy` block of each service.
"""

import ipaddress
from collections.abc import Iterator

from nomadpy.importers.kubernetes.objects import Objects, helm_hooks, name_of, selects
from nomadpy.importers.kubernetes.pod import Pod
from nomadpy.importers.kubernetes.services import Targets
from nomadpy.importers.model import Endpoint, NetworkPolicy, Workload
from nomadpy.importers.source import Field

EVERYONE = "*"
_NAME_LABEL = "kubernetes.io/metadata.name"


def add_network_policies(objects: Objects, targets: Targets, *, has_network: bool) -> None:
    """Give each job the union of the policies that select its pod. `targets` spans all namespaces."""
    policies = objects.of_kind("NetworkPolicy")
    labels = {
        name_of(manifest): manifest["metadata"]["labels"].mapping()
        for manifest in (objects.of_kind("Namespace") if policies else ())
    }
    unused = set(policies)
    for workload, pod in targets:
        applicable = [
            policy
            for policy in policies
            if objects.namespace(policy) == pod.namespace
            and _matches(policy["spec"]["podSelector"], pod.labels)
        ]
        if applicable and pod.group.network != "host":
            unused.difference_update(applicable)
            _apply(applicable, workload, pod, _Peers(pod.namespace, targets, labels))
            workload.policy = workload.policy if has_network else None
    for policy in policies:
        if policy in unused and _selects_hook(objects, policy):
            policy.omit("it selects only a Helm hook that does not run")
        elif policy in unused:
            policy.skip("it selects no pod in the imported files, other than host network pods")
        elif has_network:
            policy.differs("its jobs run only on nodes in the cluster network")
        else:
            policy.blocks("without the cluster network, it restricts only who can use a Service")


def _selects_hook(objects: Objects, policy: Field) -> bool:
    hooks = (job for job in objects.peek("Job") if helm_hooks(job["metadata"]))
    labels = (hook["spec"]["template"]["metadata"]["labels"].mapping() for hook in hooks)
    return any(selects(policy["spec"]["podSelector"], pod_labels) for pod_labels in labels)


class _Peers:
    def __init__(self, namespace: str, targets: Targets, labels: dict[str, dict[str, str]]) -> None:
        self._namespace = namespace
        self._targets = targets
        self._labels = labels
        self._is_routed = any(pod.in_cluster_network for _, pod in targets)

    def callers(self, rule: Field) -> Iterator[str]:
        """Yield the `allow_from` entries of an ingress rule."""
        if not list(rule["from"]):
            rule.read = True
            yield EVERYONE
        for peer in rule["from"]:
            if peer["ipBlock"]:
                peer.skip("callers cannot be selected by address")
                continue
            if self._is_routed and (entries := self._whole_namespaces(peer)):
                yield from entries
                continue
            matching = [
                f"{job.namespace}/{job.id}"
                for job, pod in self._targets
                if self._peer_selects(peer, pod)
            ]
            if not matching:
                peer.skip("it selects no pod in the imported files")
            elif not peer["podSelector"].entries():
                peer.differs("only the pods in the imported files are allowed")
            yield from matching

    def jobs(self, entries: set[str]) -> set[str]:
        """Return the imported jobs that `allow_from` entries match."""
        names = ((f"{job.namespace}/{job.id}", f"{job.namespace}/*") for job, _ in self._targets)
        return {name for name, wildcard in names if name in entries or wildcard in entries}

    def _whole_namespaces(self, peer: Field) -> list[str]:
        """Return the entries for a peer that selects namespaces by name, which also cover other imports."""
        selector = peer["namespaceSelector"]
        if any(part.value for part in peer["podSelector"].children()) or list(
            selector["matchExpressions"]
        ):
            return []
        if not selector:
            return [f"{self._namespace}/*"]
        labels = selector["matchLabels"].mapping()
        if not labels:
            return [EVERYONE]
        return [f"{labels[_NAME_LABEL]}/*"] if set(labels) == {_NAME_LABEL} else []

    def _peer_selects(self, peer: Field, pod: Pod) -> bool:
        spaces = peer["namespaceSelector"]
        labels = {
            **self._labels.get(pod.namespace, {}),
            _NAME_LABEL: pod.namespace,
        }
        is_near = _matches(spaces, labels) if spaces else pod.namespace == self._namespace
        return _matches(peer["podSelector"], pod.labels) and is_near


def _matches(selector: Field, labels: dict[str, str]) -> bool:
    return selects(selector, labels) or not selector


def _apply(policies: list[Field], workload: Workload, pod: Pod, peers: _Peers) -> None:
    inbound = [policy for policy in policies if _has_type(policy["spec"], "Ingress")]
    outbound = [policy for policy in policies if _has_type(policy["spec"], "Egress")]
    rules = [rule for policy in inbound for rule in policy["spec"]["ingress"]]
    callers = _callers(rules, pod, peers)
    for endpoint in pod.group.endpoints if inbound else ():
        if endpoint.published and not any(
            _admits_internet(rule) and _covers(rule, endpoint, pod) for rule in rules
        ):
            endpoint.local = True
            inbound[0].differs(
                f"only the cluster's nodes and tasks can use published port {endpoint.published}; "
                "to open it to everyone, add a rule for the ipBlock 0.0.0.0/0"
            )
    egress = _egress([rule for policy in outbound for rule in policy["spec"]["egress"]])
    is_open = not inbound or EVERYONE in callers
    workload.policy = NetworkPolicy(
        allow_from=(EVERYONE,) if is_open else tuple(sorted(callers)),
        isolate=not is_open,
        egress=egress if outbound else None,
    )
    for policy in outbound:
        if not any(_allows_everything(rule) for rule in policy["spec"]["egress"]):
            policy["spec"].blocks("egress rules restrict only connections that leave the cluster")
    endpoints = [] if is_open else pod.group.endpoints
    public = {
        endpoint.label
        for endpoint in endpoints
        if endpoint.published or endpoint.is_routed or endpoint.udp
    }
    for endpoint in endpoints:
        if endpoint.label not in public:
            endpoint.allow = sorted(peers.jobs(callers) | {f"{workload.namespace}/{workload.id}"})
    if pod.in_cluster_network:
        is_exposed = any((end.published and not end.local) or end.is_routed for end in endpoints)
        if not is_open and (is_exposed or any(port.static for port in pod.group.ports.values())):
            inbound[0].blocks(
                f'it does not restrict the published ports and routes of job "{workload.id}"'
            )
    elif not is_open and (
        public or set(pod.group.ports) - {endpoint.label for endpoint in endpoints}
    ):
        inbound[0].blocks(
            f'job "{workload.id}" has ports that any task in the cluster can use: those that are '
            "published, routed, UDP or in no Service"
        )


def _allows_everything(rule: Field) -> bool:
    return not (list(rule["to"]) or list(rule["ports"]))


def _callers(rules: list[Field], pod: Pod, peers: _Peers) -> set[str]:
    """A job's policy covers all of its ports, so opening one to everyone must not open the others."""
    allowed = {rule: set(peers.callers(rule)) for rule in rules}
    open_rules = [rule for rule in rules if EVERYONE in allowed[rule]]
    private = [
        pod.group.ports[endpoint.label].inside
        for endpoint in pod.group.endpoints
        if not any(_covers(rule, endpoint, pod) for rule in open_rules)
    ]
    for rule in rules:
        if private and rule in open_rules:
            allowed[rule].remove(EVERYONE)
            rule.skip(
                f"it would also open port {private[0]} to every job; list the callers in `from`, or add that port"
            )
        else:
            rule["ports"].skip("the allowed callers can connect to every port")
    return set().union(*allowed.values())


def _admits_internet(rule: Field) -> bool:
    blocks = [peer["ipBlock"] for peer in rule["from"]]
    return not blocks or any(
        block["cidr"].text() == "0.0.0.0/0" and not list(block["except"]) for block in blocks
    )


def _covers(rule: Field, endpoint: Endpoint, pod: Pod) -> bool:
    """Whether an ingress rule applies to an endpoint's container port."""
    number = pod.group.ports[endpoint.label].inside

    def matches(entry: Field) -> bool:
        port = entry["port"]
        if entry["protocol"].text("TCP") != ("UDP" if endpoint.udp else "TCP"):
            return False
        if port.text().isdecimal():
            return port.port() <= number <= entry["endPort"].port(port.port())
        return not port or (port.text() in pod.ports and pod.port(port) == endpoint.label)

    return not list(rule["ports"]) or any(map(matches, rule["ports"]))


def _has_type(spec: Field, kind: str) -> bool:
    implied = ["Ingress", *(["Egress"] if list(spec["egress"]) else [])]
    return kind in (spec["policyTypes"].texts() or implied)


def _egress(rules: list[Field]) -> tuple[str, ...] | None:
    """Return the allowed IPv4 blocks, or None for all."""
    blocks: list[ipaddress.IPv4Network] = []
    is_open = False
    for rule in rules:
        ports = [port["port"].text() for port in rule["ports"]]
        rule["ports"].read = True
        if ports and set(ports) <= {"53"} and not any(peer["ipBlock"] for peer in rule["to"]):
            # DNS is always allowed.
            rule.read = True
            continue
        rule["ports"].blocks("every port of these destinations is allowed")
        is_open |= not list(rule["to"])
        for peer in rule["to"]:
            peer.ignore("podSelector", "namespaceSelector")
            blocks += _blocks(peer["ipBlock"]) if peer["ipBlock"] else []
    return None if is_open else tuple(map(str, ipaddress.collapse_addresses(blocks)))


def _blocks(block: Field) -> list[ipaddress.IPv4Network]:
    remaining = _ipv4(block["cidr"])
    for hole in (network for cidr in block["except"] for network in _ipv4(cidr)):
        kept = [subnet for subnet in remaining if not subnet.subnet_of(hole)]
        remaining = [
            part
            for subnet in kept
            for part in (subnet.address_exclude(hole) if hole.subnet_of(subnet) else [subnet])
        ]
    return remaining


def _ipv4(cidr: Field) -> list[ipaddress.IPv4Network]:
    try:
        network = ipaddress.ip_network(cidr.required(), strict=False)
    except ValueError as error:
        raise cidr.invalid("a CIDR block") from error
    if isinstance(network, ipaddress.IPv4Network):
        return [network]
    cidr.skip("the cluster network has no IPv6")
    return []
