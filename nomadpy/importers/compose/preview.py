"""Keep a preview away from the host names, ports and data of the stack that it copies."""

from __future__ import annotations

from nomadpy.importers.model import Workload

_OVERRIDE = "Change that in an override file for previews"


def isolate(stack: str, workload: Workload) -> None:
    """Move a service's routes below the preview's name, and unpublish its ports. Raises InvalidRequestError."""
    group, service = workload.groups[0], workload.origin
    if group.network == "host":
        raise service["network_mode"].error(
            f"would share the node's ports with other copies. {_OVERRIDE}"
        )
    for mount in (mount for container in group.containers for mount in container.mounts):
        if mount.kind in ("external", "host") and not mount.read_only:
            raise service["volumes"].error(
                f'would let a preview write to "{mount.source}", which other copies use. {_OVERRIDE}'
            )
    if service["ports"]:
        service["ports"].remarks.clear()
        service["ports"].differs(
            "a preview publishes no ports; use its host name or `nomadpy port-forward`"
        )
    for port in group.ports.values():
        port.static = 0
    for endpoint in group.endpoints:
        endpoint.published = 0
        endpoint.routes = [
            route._replace(host_names=tuple(_host_name(stack, host) for host in route.host_names))
            for route in endpoint.routes
        ]


def _host_name(stack: str, host: str) -> str:
    return f"*.{stack}{host[1:]}" if host.startswith("*.") else f"{stack}.{host}"
