"""The downward API: facts about a pod and its containers, for environment variables and files."""

import json
import math

from nomadpy.importers.kubernetes.objects import quantity
from nomadpy.importers.kubernetes.pod import Pod
from nomadpy.importers.model import reference
from nomadpy.importers.source import Field

_CAPACITIES = {"cpu": "attr.cpu.numcores", "memory": "attr.memory.totalbytes"}


def fact(pod: Pod, origin: Field, container: Field) -> str | None:
    """Return the value of a `fieldRef` or `resourceFieldRef`, or None if tasks have no equivalent."""
    if origin["resourceFieldRef"]:
        return _resource(pod, origin["resourceFieldRef"], container)
    source = origin["fieldRef"]
    source.ignore("apiVersion")
    group, node = pod.group, reference("attr.unique.network.ip-address")
    path = source["fieldPath"].text()
    if path in ("status.podIP", "status.podIPs") and group.network != "host":
        if pod.in_cluster_network:
            return reference("NOMAD_ALLOC_IP")
        # Tasks get their address only through a port's variables.
        return reference(f"NOMAD_ALLOC_IP_{next(iter(group.ports), '') or group.port(0)}")
    for name in ("labels", "annotations"):
        prefix = f"metadata.{name}"
        if path.startswith(prefix):
            items = pod.metadata[name].mapping()
            if path == prefix:
                return "\n".join(f"{key}={json.dumps(items[key])}" for key in sorted(items))
            items |= pod.instance_metadata
            return items.get(path.removeprefix(f"{prefix}['").removesuffix("']"), "")
    return {
        "metadata.name": pod.name,
        "metadata.namespace": reference("NOMAD_NAMESPACE"),
        "metadata.uid": reference("NOMAD_ALLOC_ID"),
        "spec.serviceAccountName": pod.spec["serviceAccountName"].text() or "default",
        "spec.nodeName": reference("node.unique.name"),
        **dict.fromkeys(("status.hostIP", "status.hostIPs", "status.podIP", "status.podIPs"), node),
    }.get(path)


def _resource(pod: Pod, source: Field, container: Field) -> str | None:
    """An unset limit means the node's capacity, which can be referred to but not divided."""
    if name := source["containerName"].text():
        container = next(
            (candidate for candidate in pod.containers if candidate["name"].text() == name),
            container,
        )
    kind, _, resource = source["resource"].required().partition(".")
    resources = container["resources"]
    amount = resources[kind][resource] or resources["limits"][resource]
    if not amount and kind == "limits":
        amount = pod.spec["resources"]["limits"][resource]
    if not amount and kind != "requests":
        is_whole = quantity(source["divisor"]) in (0, 1) and resource in _CAPACITIES
        return reference(_CAPACITIES[resource]) if is_whole else None
    return str(math.ceil(round(quantity(amount) / (quantity(source["divisor"]) or 1), 6)))
