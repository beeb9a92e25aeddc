"""Find job requirements that no node meets: drivers, volumes, networks, and attributes."""

import re
from collections.abc import Iterator

from nomadpy.jobspec.findings.blocks import Block, maps, quoted
from nomadpy.jobspec.findings.cluster import Cluster
from nomadpy.jobspec.parsing.suggestions import likely_key

BUILT_IN_DRIVERS = ("docker", "exec", "java", "mock_driver", "podman", "qemu", "raw_exec")
NODE_NAMES = ("class", "datacenter", "pool", "region", "unique.id", "unique.name")
"""What may follow `node.` in a reference."""

_REPLACEMENTS = {
    "containerd-driver": 'use driver = "docker"',
    "exec2": 'use driver = "exec"',
}
_NOT_FINGERPRINTED = re.compile(r"(?:unique\.)?platform\.(?!aws\.)")
_REFERENCE = re.compile(r"(?<!\$)\$\{\s*(attr|meta|node)\.([\w./-]+)\s*\}")
_IN_TEMPLATE = re.compile(r'\b(?:env|mustEnv)\s+["`](attr|meta|node)\.([\w./-]+)["`]')
TEXT_HINTS = ("attr.", "meta.", "node.")
"""`in_text` finds nothing in a string that has none of these."""


def in_task(task: Block, cluster: Cluster) -> Iterator[str]:
    """A plugin driver is considered missing until a node reports it."""
    driver = task.text("Driver")
    available = cluster.has("driver", driver) if driver else True
    if driver in BUILT_IN_DRIVERS:
        if available is False:
            yield (
                f"driver {quoted(driver)} is not enabled and healthy on any node, so the group cannot be placed; "
                "see `nomadpy node status -verbose NODE` for the reason"
            )
    elif not available:
        close = likely_key(driver[:64], BUILT_IN_DRIVERS)
        fix = _REPLACEMENTS.get(driver) or f'use driver = "{close or "docker"}"'
        yield (
            f"driver {quoted(driver)} is not built in, and the group cannot be placed until a node has it; "
            f"{fix}, or install a driver package"
        )


def in_volume(volume: Block, cluster: Cluster) -> Iterator[str]:
    """Volumes with per_alloc are checked by their first index."""
    source = volume.text("Source") + ("[0]" if volume.fields.get("PerAlloc") else "")
    if volume.text("Type") == "csi":
        if source and cluster.has("csi_volume", source) is False:
            yield (
                f"CSI volume {quoted(source)} does not exist, so the group cannot be placed; "
                "create it with `nomadpy volume create` or `nomadpy volume register`"
            )
    elif source and "${" not in source and cluster.has("volume", source) is False:
        yield (
            f"no node has the host volume {quoted(source)}, so the group cannot be placed; "
            "create it with `nomadpy volume create`, or add a host_volume block to a client"
        )


def in_group(group: Block, cluster: Cluster) -> Iterator[str]:
    """Check network modes and the ports' host networks."""
    for network in maps(group.fields.get("Networks")):
        mode = network.get("Mode") or "host"
        if mode not in ("host", "none") and cluster.has("network", mode) is False:
            yield (
                f"no node has the network mode {quoted(mode)}, so the group cannot be placed; "
                "run `nomadpy doctor` on a node, and check client.cni_config_dir for a CNI network"
            )
        for port in maps(network.get("ReservedPorts")) + maps(network.get("DynamicPorts")):
            name = port.get("HostNetwork") or "default"
            if (
                name != "default"
                and "${" not in name
                and cluster.has("host_network", name) is False
            ):
                yield (
                    f"no node has the host network {quoted(name)}, so the group cannot be placed; "
                    "add a host_network block to a client"
                )


def in_text(text: str, cluster: Cluster, *, is_template: bool) -> Iterator[str]:
    """Check references to node attributes and metadata."""
    for scope, name in (_IN_TEMPLATE if is_template else _REFERENCE).findall(text):
        quoted_name = quoted(f"{scope}.{name}")
        if scope == "node":
            if name not in NODE_NAMES:
                known = ", ".join(f"node.{name}" for name in NODE_NAMES)
                yield f"{quoted_name} is not a node property; use one of {known}"
            continue
        present = cluster.has(scope, name)
        if not present and scope == "attr" and _NOT_FINGERPRINTED.match(name):
            yield (
                f"{quoted_name} is never set, because nodes fingerprint cloud metadata only on AWS; "
                "set the value in the client's meta block and refer to meta.NAME"
            )
        elif present is False and scope == "attr":
            yield f"no node has the attribute {quoted_name}; list them with `nomadpy node status -verbose NODE`"
        elif present is False:
            yield f"no node has {quoted_name}; set it in a client's meta block or with `nomadpy node meta apply`"
