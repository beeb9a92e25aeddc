"""Import the Gateway API's HTTPRoute objects as routes to the endpoints of their services."""

from collections.abc import Iterator

from nomadpy.importers.blocked_routes import BlockedRoute
from nomadpy.importers.kubernetes.ingress import blocked_path, service_endpoints
from nomadpy.importers.kubernetes.objects import Objects, name_of
from nomadpy.importers.kubernetes.services import PRIVATE_CLASS, Targets
from nomadpy.importers.model import Endpoint, Ingress
from nomadpy.importers.source import Field
from nomadpy.models.network.ingress import is_valid_host, is_valid_path
from nomadpy.models.network.middleware import Middleware

_HEADER_FILTERS = {
    "RequestHeaderModifier": ("requestHeaderModifier", "request_headers"),
    "ResponseHeaderModifier": ("responseHeaderModifier", "response_headers"),
}
_PATH_TYPES = {"PathPrefix": "Prefix", "Exact": "Exact"}
_MAX_ROUTES = 16 * 128
"""The Gateway API allows an HTTPRoute this many host names times matches."""


class _UnsupportedError(Exception):
    """A rule cannot become a route. The argument is the reason."""


def add_http_route(objects: Objects, route: Field, targets: Targets) -> list[BlockedRoute]:
    """Add a route for each match, and return the blocked ones. targets: the workloads in its namespace."""
    spec = route["spec"]
    hosts = _hosts(objects, route)
    if len(hosts) * sum(len(_matches(rule)) for rule in spec["rules"]) > _MAX_ROUTES:
        raise route.error(f"has more than {_MAX_ROUTES} host names times matches; split it up")
    protection = _unknown_protection(objects, route)
    if not hosts:
        route.skip("a route needs a host name; set hostnames")
    elif protection:
        route.skip(f"{protection}, so no route is created")
    else:
        spec["parentRefs"].approximate("the cluster's ingress serves the route, so it is public")
    blocked = []
    for rule in spec["rules"] if hosts else ():
        rule.ignore("name")
        if _redirects_to_https(rule):
            rule.read = True
            continue
        endpoints = _endpoints(rule, objects.namespace(route), targets)
        try:
            if protection:
                raise _UnsupportedError(protection)
            routes = list(_routes(rule, hosts, _secured_hosts(objects, route), endpoints))
        except _UnsupportedError as error:
            rule.skip(str(error))
            may_restrict = bool(protection or list(rule["filters"]))
            blocked += [
                blocked_path(route, host, path, kind, endpoints, targets, may_restrict=may_restrict)
                for host in hosts
                for path, kind in map(_path, _matches(rule))
            ]
            continue
        for endpoint in endpoints:
            endpoint.routes += routes
    return blocked


def _gateways(objects: Objects, route: Field) -> list[Field]:
    names = {parent["name"].text() for parent in route["spec"]["parentRefs"]}
    return [gateway for gateway in objects.peek("Gateway") if name_of(gateway) in names]


def _listeners(objects: Objects, route: Field) -> list[Field]:
    """Return the listeners in the files that the route attaches to."""
    sections = {parent["sectionName"].text() for parent in route["spec"]["parentRefs"]}
    return [
        listener
        for gateway in _gateways(objects, route)
        for listener in gateway["spec"]["listeners"]
        if not sections.isdisjoint(("", listener["name"].text()))
    ]


def _hosts(objects: Objects, route: Field) -> list[str]:
    names = route["spec"]["hostnames"].texts()
    names = names or [listener["hostname"].text() for listener in _listeners(objects, route)]
    return list(dict.fromkeys(filter(is_valid_host, map(str.lower, names))))


def _secured_hosts(objects: Objects, route: Field) -> set[str]:
    """Return the hosts that must not be served over plain HTTP."""
    protocols = [listener["protocol"].text() for listener in _listeners(objects, route)] or [
        "HTTPS"
        if parent["port"].text() == "443"
        or parent["sectionName"].text().startswith(("https", "websecure"))
        else "HTTP"
        for parent in route["spec"]["parentRefs"]
    ]
    if protocols and "HTTP" not in protocols:
        return set(_hosts(objects, route))
    return {
        host
        for other in objects.peek("HTTPRoute")
        if any(map(_redirects_to_https, other["spec"]["rules"]))
        for host in _hosts(objects, other) or _hosts(objects, route)
    }


def _redirects_to_https(rule: Field) -> bool:
    redirects = [entry["requestRedirect"] for entry in rule["filters"]]
    return any(
        redirect["scheme"].value == "https" and not (redirect["hostname"] or redirect["path"])
        for redirect in redirects
    )


def _unknown_protection(objects: Objects, route: Field) -> str:
    """Return why a route may not be meant for everyone, or ""."""
    parents = list(route["spec"]["parentRefs"])
    if not any(parent["kind"].text("Gateway") != "Service" for parent in parents):
        return "it is not attached to a gateway"
    names = [parent[key].text() for parent in parents for key in ("name", "sectionName")]
    names += [gateway["spec"]["gatewayClassName"].text() for gateway in _gateways(objects, route)]
    if any(map(PRIVATE_CLASS.search, names)):
        return "its gateway is private and every route is public"
    attached = {("HTTPRoute", name_of(route)), *(("Gateway", name) for name in names)}
    for policy in objects.policies():
        references = [*policy["spec"]["targetRefs"], policy["spec"]["targetRef"]]
        has_target = any((ref["kind"].text(), ref["name"].text()) in attached for ref in references)
        if has_target or policy["spec"]["targetSelectors"]:
            return f"{policy.path} is not supported and may protect the service"
    return ""


def _backends(rule: Field) -> list[Field]:
    return [backend for backend in rule["backendRefs"] if backend["weight"].integer(1)]


def _endpoints(rule: Field, namespace: str, targets: Targets) -> list[Endpoint]:
    return [
        endpoint
        for backend in _backends(rule)
        if (backend["group"].text(), backend["kind"].text("Service")) == ("", "Service")
        and backend["namespace"].text(namespace) == namespace
        for endpoint in service_endpoints(backend["name"].text(), backend["port"].text(), targets)
    ]


def _matches(rule: Field) -> list[Field]:
    """A rule without matches has the default one, which an absent field represents."""
    return list(rule["matches"]) or [Field(None, rule.file, rule.line, rule.path)]


def _path(match: Field) -> tuple[str, str]:
    """Return the path, and its type as an Ingress names it."""
    path = match["path"]
    return path["value"].text("/"), _PATH_TYPES.get(path["type"].text("PathPrefix"), "")


def _routes(
    rule: Field, hosts: list[str], secured: set[str], endpoints: list[Endpoint]
) -> Iterator[Ingress]:
    """Raises _UnsupportedError."""
    backends = _backends(rule)
    if len(backends) > 1 or any(list(backend["filters"]) for backend in backends):
        raise _UnsupportedError("a route has one backend, without weights or filters of its own")
    if not endpoints:
        raise _UnsupportedError("its service port is not in the imported files of its namespace")
    settings = Ingress((), timeout_s=rule["timeouts"]["request"].seconds())
    for entry in rule["filters"]:
        settings = _filtered(settings, entry)
    for match in _matches(rule):
        path, kind = _path(match)
        has_conditions = any(match[key].value for key in ("headers", "queryParams", "method"))
        if has_conditions or not kind or not is_valid_path(path):
            raise _UnsupportedError("a route can match only a host name and a plain path")
        if kind == "Exact":
            route = settings._replace(exact_paths=(path,))
        elif path == "/":
            route = settings._replace(strip_path=False)
        else:
            route = settings._replace(paths=(path,))
        for host in hosts:
            yield route._replace(host_names=(host,), redirect=host in secured)


def _filtered(route: Ingress, entry: Field) -> Ingress:
    """Raises _UnsupportedError."""
    kind, rewrite = entry["type"].required(), entry["urlRewrite"]
    if kind in _HEADER_FILTERS:
        key, setting = _HEADER_FILTERS[kind]
        headers = dict.fromkeys(entry[key]["remove"].texts(), "")
        for header in (*entry[key]["add"], *entry[key]["set"]):
            headers[header["name"].required()] = header["value"].text()
        entry[key]["add"].differs("these headers replace any with the same name")
        middleware = Middleware(
            request_headers=headers if setting == "request_headers" else None,
            response_headers=headers if setting == "response_headers" else None,
        )
        return route._replace(middleware=(*route.middleware, middleware))
    rewrite["path"].accept(type="ReplacePrefixMatch")
    if rewrite["path"]["replacePrefixMatch"].text("?") in ("", "/") and not rewrite["hostname"]:
        return route._replace(strip_path=True)
    raise _UnsupportedError(
        "only filters that change headers or remove the path prefix are supported"
    )
