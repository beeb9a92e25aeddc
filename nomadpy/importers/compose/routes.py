"""Turn a Compose service's `x-nomadpy-expose` key and Traefik labels into ingress routes.

Anything that cannot be honored blocks all of the service's routes, because it may be what protects the service.
"""

import functools
import re

from nomadpy.importers.blocked_routes import BlockedRoute, refuse_blocked
from nomadpy.importers.model import Endpoint, Ingress, Workload, slug
from nomadpy.importers.report import NOT_TAKEN
from nomadpy.importers.source import Field
from nomadpy.models.network.ingress import ANY_HOST, EXACT, LONGEST_TIMEOUT_S, TRAEFIK_PREFIX, Route
from nomadpy.server.networking.ingress.blocked import tagged_prefixes
from nomadpy.server.networking.ingress.tags import (
    NO_ACME,
    TraefikContext,
    is_ignored,
    traefik_routes,
)
from nomadpy.server.networking.ingress.traefik_rules import TagError

_PORT = re.compile(r"traefik\.http\.services\.[^.]+\.loadbalancer\.server\.port")
_MIDDLEWARE = re.compile(r"traefik\.http\.middlewares\.[^.]+\.")
_DOCKER_ONLY = ("traefik.docker.network", "traefik.swarm.network", "traefik.docker.lbswarm")
_EXPOSE = "x-nomadpy-expose"
_HOST_AND_PORT = re.compile(
    r"((?:\*\.)?(?:[a-z0-9-]{1,63}\.)*[a-z][a-z0-9-]{0,62})(?::([1-9][0-9]{0,4}))?"
)
_WEB_PORTS = (80, 443)
_DISCARD_PORT = 9


def report_labels(service: Field) -> None:
    """Report routes in an import that does not convert them."""
    if service[_EXPOSE]:
        service[_EXPOSE].skip("only `nomadpy up` and -semantics=compose serve these host names")
    for labels in (service["labels"], service["deploy"]["labels"]):
        is_disabled = str(labels[f"{TRAEFIK_PREFIX}enable"].value).lower() == "false"
        if not is_disabled and any(key.startswith(TRAEFIK_PREFIX) for key in labels.entries()):
            labels.blocks(
                "Traefik cannot find this container's address through Docker; `nomadpy up` and "
                "-semantics=compose turn a service's own `labels` into ingress routes"
            )


def add_routes(workloads: dict[str, Workload]) -> list[Field]:
    """Give the workloads their routes, and remove a Traefik service that the ingress replaces. Returns the converted labels."""
    proxies = {name: workload for name, workload in workloads.items() if _is_traefik(workload)}
    unknown = next(filter(None, map(_unknown_protection, proxies.values())), "")
    # As in Traefik, any service's labels can define middleware for the others.
    shared = [
        f"{key.lower()}={value}"
        for workload in workloads.values()
        for key, value in workload.origin["labels"].mapping().items()
        if _MIDDLEWARE.match(key.lower())
    ]
    context: TraefikContext | None = TraefikContext(
        auth_service=functools.partial(_auth_service, workloads)
    )
    if any(_has_web_port(workload) for name, workload in workloads.items() if name not in proxies):
        # The project can only be deployed while its routes are blocked.
        context, shared = None, []
    routed: list[Field] = []
    for name, workload in workloads.items():
        try:
            if name not in proxies and _add(workload, unknown, shared, context):
                routed.append(workload.origin["labels"])
        except TagError as problem:
            workload.origin["labels"].remarks.append(
                (NOT_TAKEN, f"the route is blocked: {problem}")
            )
    for name, proxy in proxies.items():
        if not routed:
            proxy.origin.remarks.append(
                (NOT_TAKEN, "Traefik runs, but it cannot discover other services through Docker")
            )
            continue
        proxy.origin.read = True
        proxy.origin.differs("it is not deployed, because the cluster's ingress serves the routes")
        del workloads[name]
        for group in (workload.groups[0] for workload in workloads.values()):
            group.waits = [wait for wait in group.waits if wait.job != proxy.id]
    if routed:
        _check_web_ports(workloads, "the Traefik labels' routes", "the labels")
    return routed


def refuse_unconverted(
    services: dict[str, Field], workloads: dict[str, Workload], converted: list[Field]
) -> None:
    """Refuse the requests of all other Traefik labels, including Swarm's and those of a service in another's network."""
    by_task = {task.name: job for job in workloads.values() for task in job.groups[0].containers}
    blocked = []
    for name, service in services.items():
        workload = by_task.get(slug(name))
        for labels in (service["labels"], service["deploy"]["labels"]):
            tags = [f"{key}={label.value}" for key, label in labels.entries().items()]
            is_disabled = "traefik.enable=false" in map(str.lower, tags)
            if workload is not None and labels not in converted and not is_disabled:
                prefixes = tagged_prefixes("traefik", tags)
                targets = functools.partial(_placeholder_endpoint, workload)
                blocked.append(
                    BlockedRoute(labels, prefixes, workload.groups[0].endpoints, targets)
                )
    refuse_blocked(blocked, [end for job in workloads.values() for end in job.groups[0].endpoints])


def _placeholder_endpoint(workload: Workload) -> list[Endpoint]:
    """A route needs a port even if it refuses every request. Adding the application's own could open it on the node."""
    group = workload.groups[0]
    ports = [endpoint.port for endpoint in group.endpoints if not endpoint.udp]
    if not ports and group.network != "bridge":
        return []
    return [_endpoint(workload, min(ports, default=_DISCARD_PORT))]


def expose_services(services: dict[str, Field], workloads: dict[str, Workload]) -> None:
    """Route each HOST[:PORT] in a service's `x-nomadpy-expose` to it. Raises InvalidRequestError."""
    for name, service in services.items():
        hosts: dict[tuple[int, float, bool], list[str]] = {}
        for entry in service[_EXPOSE].each():
            if name not in workloads:
                raise entry.error("belongs on the service whose network this one uses")
            timeout_s = 0 if entry.is_text else _timeout_s(entry)
            is_sticky = not entry.is_text and entry["sticky"].flag()
            addresses = [entry] if entry.is_text else entry["host"].each()
            for address in addresses:
                host, port = _host_and_port(address, workloads[name])
                hosts.setdefault((port, timeout_s, is_sticky), []).append(host)
        for (port, timeout_s, is_sticky), names in hosts.items():
            route = Ingress(tuple(dict.fromkeys(names)), sticky=is_sticky, timeout_s=timeout_s)
            _endpoint(workloads[name], port).routes.append(route)
        if hosts:
            _check_web_ports(workloads, _EXPOSE, "this one")


def _host_and_port(address: Field, workload: Workload) -> tuple[str, int]:
    match = _HOST_AND_PORT.fullmatch(address.text().lower())
    if match is None or int(match[2] or 0) > 65535:
        raise address.invalid("HOST or HOST:CONTAINER_PORT, such as shop.example.org:8080")
    known = {end.port for end in workload.groups[0].endpoints if not end.udp}
    if not match[2] and len(known) != 1:
        raise address.error(f"needs the port that the container listens on, as in {match[1]}:8080")
    return match[1], int(match[2] or min(known))


def _timeout_s(entry: Field) -> float:
    """Check the long form of an entry, and return its timeout, or 0 for the default."""
    for key, setting in entry.entries().items():
        if key not in ("host", "sticky", "timeout"):
            raise setting.error("is not a setting; use host, sticky and timeout")
    if not entry["host"].each():
        raise entry.error("needs a host, as in {host: shop.example.org:8080, timeout: 5m}")
    timeout = entry["timeout"]
    if timeout and not 1 <= timeout.seconds() <= LONGEST_TIMEOUT_S:
        raise timeout.invalid("a duration from 1s to 24h")
    return timeout.seconds()


def _endpoint(workload: Workload, port: int) -> Endpoint:
    """Return the endpoint of a TCP port, adding it if needed."""
    group = workload.groups[0]
    endpoint = next((end for end in group.endpoints if end.port == port and not end.udp), None)
    if endpoint is None:
        endpoint = Endpoint(slug(workload.id, port), group.port(port), port)
        group.endpoints.append(endpoint)
    return endpoint


def _auth_service(workloads: dict[str, Workload], host: str, port: str) -> str:
    for name, workload in workloads.items():
        is_port = re.fullmatch(r"[1-9][0-9]{0,4}", port) and int(port) <= 65535
        if is_port and host in (name, workload.origin["container_name"].text()):
            service, label = slug(workload.id, "auth", port), _endpoint(workload, int(port)).label
            endpoint = Endpoint(service, label, int(port), is_forward_auth=True)
            if endpoint not in workload.groups[0].endpoints:
                workload.groups[0].endpoints.append(endpoint)
            return service
    raise TagError("its address must name a service of this project and its port")


def _has_web_port(workload: Workload) -> bool:
    return any(end.published in _WEB_PORTS and not end.udp for end in workload.groups[0].endpoints)


def _check_web_ports(workloads: dict[str, Workload], routes: str, removable: str) -> None:
    for workload in workloads.values():
        if _has_web_port(workload):
            raise workload.origin["ports"].error(
                f"publishes port 80 or 443, which the ingress needs for {routes}; "
                f"publish another port, or remove {removable}"
            )


def _is_traefik(workload: Workload) -> bool:
    image = re.split("[:@]", workload.origin["image"].text().rpartition("/")[2])[0]
    mounts = workload.groups[0].containers[0].mounts
    return image == "traefik" and any(mount.source.endswith("/docker.sock") for mount in mounts)


def _unknown_protection(proxy: Workload) -> str:
    """Return why Traefik's own configuration may protect every route, or ""."""
    container = proxy.groups[0].containers[0]
    settings = " ".join([*container.args, *container.env]).lower()
    targets = [file.target for file in container.files] + [
        mount.target for mount in container.mounts
    ]
    if re.search("middlewares|configfile|tls[._]options|constraints", settings) or any(
        re.search(r"^/etc/traefik|traefik\.(ya?ml|toml)$", target) for target in targets
    ):
        return "Traefik's own configuration may restrict it; remove the Traefik service to route it"
    return ""


def _add(
    workload: Workload, unknown: str, shared: list[str], context: TraefikContext | None
) -> bool:
    """Return whether the service got routes. Raises TagError."""
    group, labels = workload.groups[0], workload.origin["labels"].mapping()
    labels = {k.lower(): v for k, v in labels.items() if k.lower().startswith(TRAEFIK_PREFIX)}
    if all(map(_MIDDLEWARE.match, labels)) or labels.get("traefik.enable", "").lower() == "false":
        return False
    ports = {key: labels.pop(key) for key in list(labels) if _PORT.fullmatch(key)}
    if len(ports) > 1:
        raise TagError("the labels define more than one Traefik service")
    tags = [f"{key}={value}" for key, value in labels.items() if key not in _DOCKER_ONLY]
    # The parser must still see the service, because routers can name it.
    defaults = [f"{key.removesuffix('server.port')}passhostheader=true" for key in ports]
    middleware_labels = tuple(match[0] for match in map(_MIDDLEWARE.match, labels) if match)
    borrowed = [tag for tag in shared if not tag.startswith(middleware_labels)]
    routes = traefik_routes([*defaults, *borrowed, *tags], context)
    if unknown or not routes:
        raise TagError(unknown or "add the label traefik.enable=true")
    ingresses = [ingress for route in routes for ingress in _ingresses(route)]
    known = sorted(endpoint.port for endpoint in group.endpoints if not endpoint.udp)
    text = next(iter(ports.values()), str(known[0]) if known else "")
    if not re.fullmatch(r"[1-9][0-9]{0,4}", text) or int(text) > 65535:
        raise TagError("set traefik.http.services.NAME.loadbalancer.server.port to a port number")
    _endpoint(workload, int(text)).routes = ingresses
    workload.origin["labels"].differs(
        "the cluster's ingress serves the route on every node, without any settings of your own Traefik"
    )
    if any(key.endswith(".tls.certresolver") for key in labels):
        workload.origin["labels"].differs(
            f"the route uses the cluster's ACME settings, if it has any, instead of the certresolver; {NO_ACME}"
        )
    if ignored := [tag.partition("=")[0] for tag in tags if is_ignored(tag)]:
        workload.origin["labels"].differs(f"these labels have no effect: {', '.join(ignored)}")
    return True


def _ingresses(route: Route) -> list[Ingress]:
    if ANY_HOST in route.hosts:
        raise TagError("a router's rule has no Host matcher")
    by_paths: dict[tuple[str, ...], list[str]] = {}
    for host in route.hosts:
        parts = (prefix.partition("/") for prefix in route.prefixes)
        paths = tuple(f"/{path}" for name, _, path in parts if name == host)
        by_paths.setdefault(() if paths == ("/",) else paths, []).append(host)
    return [
        Ingress(
            tuple(hosts),
            tuple(path for path in paths if not path.endswith(EXACT)),
            route.strip_path,
            route.redirect,
            protocol="https" if route.https else "http2" if route.http2 else "",
            sticky=route.sticky,
            # The timeout of an HTTP/2 block also applies to every other route's clients.
            timeout_s=0 if route.http2 else route.timeout_s,
            exact_paths=tuple(path.removesuffix(EXACT) for path in paths if path.endswith(EXACT)),
            middleware=route.middleware,
            # Otherwise a public route would serve /admin.php, which Traefik protects along with /admin.
            matches_partial_segments=route.is_restricted
            and any(not path.endswith(("/", EXACT)) for path in paths),
        )
        for paths, hosts in by_paths.items()
    ]
