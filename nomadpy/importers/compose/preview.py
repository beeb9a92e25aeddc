"""Keep a preview away from the host names, ports and data of the stack that it copies."""

import ipaddress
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
    r"\b(?:postgres(?:ql)?|pgsql|mysql2?|mariadb|mssql|sqlserver|mongodb|rediss?|valkeys?|amqps?|clickhouse|cockroachdb|cassandra"
    r"|kafka|nats|neo4j|bolt|libsql|memcached|oracle)(?:\+\w+)?://(?:[^/\s]*@)?([\w.-]+)"
)
_DATA_SETTING_NAME = re.compile(
    r"(?:\w+_)?(?:DB|DATABASE|PG|POSTGRES(?:QL)?|MYSQL|MARIADB|MONGO(?:DB)?|REDIS|VALKEY|RABBITMQ|KAFKA|ELASTIC(?:SEARCH)?"
    r"|OPENSEARCH|CLICKHOUSE)_?(?:HOST(?:NAME|S)?|ADDR(?:ESS)?|SERVER|BROKERS|URL|URI)",
    re.IGNORECASE,
)
_HOST_IN_SETTING = re.compile(r"(?:https?://(?:[^/\s]*@)?)?([\w.-]+)(?::\d+\S*|/\S*)?")
_CONNECTION_STRING = re.compile(
    r"(?=.*\b(?:dbname|database|initial catalog)=).*?\b(?:host|server|data source)=(?:tcp:)?([\w.-]+)",
    re.IGNORECASE,
)
_MAX_LINE = 4096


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
    sandbox = sandbox or Sandbox()
    _check_databases(workload, own_names, sandbox)
    if sandbox.is_open and not sandbox.is_for_faults and _has_secret_files(group.containers):
        service["secrets"].differs(
            "the preview gets the same secrets as the project. If they give access to production, "
            "set other files for previews"
        )
    publishes = sandbox.is_for_faults
    if service["ports"]:
        service["ports"].remarks.clear()
        service["ports"].differs(
            "the preview is published on other ports"
            if publishes
            else "a preview publishes no ports; use its host name or `nomadpy port-forward`"
        )
    for port in group.ports.values():
        port.static = sandbox.port_for(port.static) if publishes and port.static else 0
    for endpoint in group.endpoints:
        published = endpoint.published
        endpoint.published = sandbox.port_for(published) if publishes and published else 0
        if publishes:
            sandbox.host_names.update(
                host for route in endpoint.routes for host in route.host_names
            )
        endpoint.routes = [
            route._replace(host_names=tuple(_host_name(stack, host) for host in route.host_names))
            for route in endpoint.routes
        ]


def confine(project: Project, workloads: list[Workload], sandbox: Sandbox) -> None:
    """Let the services connect only to each other and to the sandbox's exceptions. See `Profile.is_sandboxed`."""
    if not project.in_cluster_network and any(w.groups[0].network != "none" for w in workloads):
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


def _check_databases(workload: Workload, own_names: Collection[str], sandbox: Sandbox) -> None:
    """Raise InvalidRequestError if a service is set up to use a data store that the user has not allowed for previews."""
    outside = {
        (place, host): is_file
        for container in workload.groups[0].containers
        for place, host, is_file in _database_hosts(container)
        if host.lower() not in (*own_names, "localhost") and not host.startswith(("127.", "0."))
        if not _is_allowed(host, sandbox)
    }
    for (place, host), is_file in outside.items():
        # A file may only mention a database, so it is enough that the preview cannot connect.
        if not sandbox.is_for_faults and (sandbox.is_open or not is_file):
            raise workload.origin.error(
                f"would let a preview change {host}, which {place} names and which may be production. "
                "Give previews a database of their own, as a service in an override file. "
                f"If they may change this one, add -allow-outside {host}"
            )
    if places := ", ".join(dict.fromkeys(place for place, _ in outside)):
        workload.origin.differs(
            f"the preview uses the database outside this project in {places}, and can change its data. "
            "If that is production, set another value for previews"
            if sandbox.is_open
            else f"the database in {places} is outside this project, so the preview reaches it only with -allow-outside"
        )


def _is_allowed(host: str, sandbox: Sandbox) -> bool:
    try:
        address = ipaddress.IPv4Address(host)
    except ValueError:
        return host.lower() in sandbox.allowed_names or host in sandbox.jobs
    return any(address in ipaddress.IPv4Network(block) for block in sandbox.egress)


def _database_hosts(container: Container) -> Iterator[tuple[str, str, bool]]:
    """Yield each host of a database or queue with the place that names it, and whether that is a file."""
    for name, value in container.env.items():
        hosts = _hosts_in(value)
        if not hosts and _DATA_SETTING_NAME.fullmatch(name):
            # A URL setting without a scheme or a port is the path of an embedded database.
            is_path = name.upper().endswith(("URL", "URI")) and ":" not in value
            match = None if is_path else _HOST_IN_SETTING.fullmatch(value)
            hosts = [match[1]] if match and match[1].strip(".") else []
        yield from ((name, host, False) for host in hosts)
    for word in (*container.entrypoint, *container.args):
        yield from (("its command", host, False) for host in _hosts_in(word))
    for file in container.files:
        content = file.content.content if isinstance(file.content, Secret) else file.content
        text = content.decode(errors="replace") if isinstance(content, bytes) else content or ""
        yield from ((file.target, host, True) for host in _hosts_in(text))


def _hosts_in(text: str) -> list[str]:
    lines = [line[:_MAX_LINE] for line in text.splitlines()]
    hosts = [host for line in lines for host in _DATA_URL.findall(line)]
    return hosts + [match[1] for match in map(_CONNECTION_STRING.match, lines) if match]


def _host_name(stack: str, host: str) -> str:
    return f"*.{stack}{host[1:]}" if host.startswith("*.") else f"{stack}.{host}"
