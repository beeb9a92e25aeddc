"""Keep a preview away from the host names, ports and data of the stack that it copies."""

from __future__ import annotations

import re

from nomadpy.importers.model import Container, Workload

_OVERRIDE = "Change that in an override file for previews"
_DATA_URL = re.compile(
    r"(?:jdbc:)?(?:postgres(?:ql)?|mysql|mariadb|mssql|sqlserver|mongodb|rediss?|amqps?)(?:\+\w+)?://(?:[^/]*@)?([\w.-]+)"
)
_DATA_HOST_NAME = re.compile(r"(?:\w+_)?(?:DB|DATABASE|PG|POSTGRES|MYSQL|MONGO|REDIS)_?HOST")


def isolate(stack: str, workload: Workload) -> None:
    """Move a service's routes below the preview's name, and unpublish its ports. Raises InvalidRequestError."""
    group, service = workload.groups[0], workload.origin
    if group.network == "host":
        raise service["network_mode"].error(
            f"would share the node's ports with other copies. {_OVERRIDE}"
        )
    for mount in (mount for container in group.containers for mount in container.mounts):
        if mount.kind in ("external", "host", "nfs") and not mount.read_only:
            raise service["volumes"].error(
                f'would let a preview write to "{mount.source}", which other copies use. {_OVERRIDE}'
            )
    if names := [name for task in group.containers for name in _outside_databases(task)]:
        service.differs(
            f"the preview uses the database outside this project in {', '.join(names)}, and can change its data. "
            "If that is production, set another value for previews"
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


def _outside_databases(container: Container) -> list[str]:
    """Return the variables that name a database or queue by a qualified host name or an IP address."""
    names = []
    for name, value in container.env.items():
        url = _DATA_URL.match(value)
        host = url[1] if url else value if _DATA_HOST_NAME.fullmatch(name) else ""
        if re.fullmatch(r"[\w-]+\.[\w.-]+", host) and not host.startswith(("127.", "0.")):
            names.append(name)
    return names


def _host_name(stack: str, host: str) -> str:
    return f"*.{stack}{host[1:]}" if host.startswith("*.") else f"{stack}.{host}"
