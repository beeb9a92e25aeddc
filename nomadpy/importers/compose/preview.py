"""Keep a preview away from the host names, ports and data of the stack that it copies."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator

from nomadpy.importers.compose.project import Project
from nomadpy.importers.inputs import Sandbox
from nomadpy.importers.model import Container, Rule, Secret, Workload
from nomadpy.models.nodes.node import FEATURES_ATTRIBUTE, SANDBOXED_PREVIEWS
from nomadpy.runtime.errors import InvalidRequestError

_OVERRIDE = "Change that in an override file for previews"
_ENFORCING_NODE = Rule(f"attr.{FEATURES_ATTRIBUTE}", "set_contains", SANDBOXED_PREVIEWS)
_DATA_URL = re.compile(
    r"(?:jdbc:)?(?:postgres(?:ql)?|mysql|mariadb|mssql|sqlserver|mongodb|rediss?|amqps?)(?:\+\w+)?://(?:[^/]*@)?([\w.-]+)"
)
_DATA_HOST_NAME = re.compile(r"(?:\w+_)?(?:DB|DATABASE|PG|POSTGRES|MYSQL|MONGO|REDIS)_?HOST")


def isolate(
    stack: str, workload: Workload, own_names: Collection[str] = (), sandbox: Sandbox | None = None
) -> None:
    """Move a service's routes below the preview's name, and unpublish or move its ports. Raises InvalidRequestError.

    own_names: the host names of the project's services, in lowercase.
    """
    group, service = workload.groups[0], workload.origin
    workload.needs_preview_disks = bool(sandbox and (sandbox.cuts_power or sandbox.fills_disks))
    if group.network == "host":
        raise service["network_mode"].error(
            f"would share the node's ports with other copies. {_OVERRIDE}"
        )
    for mount in (mount for container in group.containers for mount in container.mounts):
        if mount.kind in ("external", "host", "nfs") and not mount.read_only:
            raise service["volumes"].error(
                f'would let a preview write to "{mount.source}", which other copies use. {_OVERRIDE}'
            )
    names = [name for task in group.containers for name in _outside_databases(task, own_names)]
    if names and sandbox and not sandbox.is_open:
        service.differs(
            f"the database in {', '.join(names)} is outside this project, so the preview reaches it only with -allow-outside"
        )
    elif names:
        service.differs(
            f"the preview uses the database outside this project in {', '.join(names)}, and can change its data. "
            "If that is production, set another value for previews"
        )
    if not sandbox and _has_secret_files(group.containers):
        service["secrets"].differs(
            "the preview gets the same secrets as the project. If they give access to production, "
            "set other files for previews"
        )
    if service["ports"]:
        service["ports"].remarks.clear()
        service["ports"].differs(
            "the preview is published on other ports"
            if sandbox
            else "a preview publishes no ports; use its host name or `nomadpy port-forward`"
        )
    for port in group.ports.values():
        port.static = sandbox.port_for(port.static) if sandbox and port.static else 0
    for endpoint in group.endpoints:
        published = endpoint.published
        endpoint.published = sandbox.port_for(published) if sandbox and published else 0
        if sandbox:
            sandbox.host_names.update(
                host for route in endpoint.routes for host in route.host_names
            )
        endpoint.routes = [
            route._replace(host_names=tuple(_host_name(stack, host) for host in route.host_names))
            for route in endpoint.routes
        ]


def confine(project: Project, workloads: list[Workload], sandbox: Sandbox) -> None:
    """Let the services connect only to each other and to the sandbox's exceptions. See `Profile.is_sandboxed`."""
    if not project.in_cluster_network:
        raise InvalidRequestError(
            "only the cluster network can keep the preview from connecting to production. "
            "Run `nomadpy network enable`, or accept that risk with -allow-outside network"
        )
    namespace = project.inputs.namespace or "default"
    members = tuple(f"{namespace}/{workload.id}" for workload in workloads)
    outside = [job if "/" in job else f"{namespace}/{job}" for job in sandbox.jobs]
    for workload in workloads:
        if policy := workload.policy:
            workload.groups[0].rules.append(_ENFORCING_NODE)
            peers = members if f"{namespace}/*" in policy.allow_from else policy.allow_from
            workload.policy = policy._replace(
                allow_from=(*peers, *outside),
                egress=tuple(sandbox.egress) if policy.egress is None else policy.egress,
            )


def _has_secret_files(containers: Iterable[Container]) -> bool:
    contents = (file.content for container in containers for file in container.files)
    secrets = (content for content in contents if isinstance(content, Secret))
    return any(secret.content and secret.original.startswith("secrets.") for secret in secrets)


def _outside_databases(container: Container, own_names: Collection[str]) -> list[str]:
    """Return the variables and files that name a database or queue that is not one of the project's services."""
    names = [
        name
        for name, host in _database_hosts(container)
        if re.fullmatch(r"[\w.-]+", host)
        and host.lower() not in (*own_names, "localhost")
        and not host.startswith(("127.", "0."))
    ]
    return list(dict.fromkeys(names))


def _database_hosts(container: Container) -> Iterator[tuple[str, str]]:
    """Yield a variable's name or a file's path with each database host in it."""
    for name, value in container.env.items():
        if url := _DATA_URL.match(value):
            yield name, url[1]
        elif _DATA_HOST_NAME.fullmatch(name):
            yield name, value
    for file in container.files:
        content = file.content.content if isinstance(file.content, Secret) else file.content
        text = content.decode(errors="replace") if isinstance(content, bytes) else content or ""
        for word in text.split():
            if url := _DATA_URL.search(word):
                yield file.target, url[1]


def _host_name(stack: str, host: str) -> str:
    return f"*.{stack}{host[1:]}" if host.startswith("*.") else f"{stack}.{host}"
