"""Import Ingress objects as routes to the endpoints of their services."""

import math
import re

from nomadpy.importers.blocked_routes import BlockedRoute
from nomadpy.importers.kubernetes.services import PRIVATE_CLASS, Targets
from nomadpy.importers.model import Endpoint, Ingress
from nomadpy.importers.source import Field
from nomadpy.models.network.ingress import EXACT, is_valid_host, is_valid_path
from nomadpy.server.networking.ingress.blocked import BlockedPrefix
from nomadpy.server.networking.ingress.traefik_rules import enclosing_prefix

_NGINX = "nginx.ingress.kubernetes.io/"
_TUNING = re.compile(
    r"(nginx\.)?ingress\.kubernetes\.io/(proxy-((connect|send|read)-timeout|(request-)?buffering|buffer-size|buffers-number"
    r"|body-size|http-version|max-temp-file-size)|client-body-buffer-size)"
)
"""Annotations that cannot protect a service."""
_IGNORED_ANNOTATIONS = re.compile(
    r"kubernetes\.io/(ingress\.class|tls-acme)|(.*\.)?(cert-manager\.io|helm\.sh|argoproj\.io)/.*"
    r"|kubectl\.kubernetes\.io/.*|external-dns\.alpha\.kubernetes\.io/.*"
    r"|traefik\.ingress\.kubernetes\.io/router\.(entrypoints|tls|tls\.certresolver)"
)
_SIZE = re.compile(r"(\d{1,9})([kmg]?)", re.IGNORECASE)
_MEGABYTES = {"": 2**-20, "k": 2**-10, "m": 1, "g": 1024}


def add_ingress(ingress: Field, targets: Targets) -> list[BlockedRoute]:
    """Add a route for each path, and return the blocked ones. Anything unknown that may protect the service blocks all."""
    spec, annotations = ingress["spec"], ingress["metadata"]["annotations"]
    settings = _settings(annotations)
    if protection := _unknown_protection(spec, annotations):
        ingress.skip(protection)
        return [
            _blocked(ingress, rule, path, targets, may_restrict=True)
            for rule in spec["rules"]
            for path in rule["http"]["paths"]
        ]
    annotations.read = True
    if spec["ingressClassName"].text() or annotations["kubernetes.io/ingress.class"]:
        ingress.differs("there are no ingress classes, so an internal route is public too")
    secured = {host for tls in spec["tls"] for host in tls["hosts"].texts()}
    for tls in spec["tls"]:
        tls["secretName"].approximate(
            "the route gets an automatic certificate; to use your own, see `nomadpy ingress certificate upload`"
        )
    (spec["defaultBackend"] or spec["backend"]).skip("a route needs a host name; add a rule")
    blocked = []
    for rule in spec["rules"]:
        host = rule["host"].text().lower()
        if not is_valid_host(host):
            rule.skip("a route needs a host name; set host")
            continue
        route = settings._replace(
            host_names=(host,), redirect=settings.redirect and host in secured
        )
        skipped = [path for path in rule["http"]["paths"] if not _add_path(path, route, targets)]
        blocked += [_blocked(ingress, rule, path, targets, may_restrict=False) for path in skipped]
    return blocked


def _unknown_protection(spec: Field, annotations: Field) -> str:
    """Return why an Ingress may not be meant for everyone, or ""."""
    for name, annotation in annotations.entries().items():
        if not annotation.read and _TUNING.fullmatch(name):
            annotation.read = True
            spec.differs(f'annotation "{name}" has no effect')
        elif not annotation.read and not _IGNORED_ANNOTATIONS.fullmatch(name):
            return f'annotation "{name}" is not supported and may protect the service, so no route is created'
    ingress_class = spec["ingressClassName"] or annotations["kubernetes.io/ingress.class"]
    if PRIVATE_CLASS.search(ingress_class.text()):
        return "its class is private and every route is public, so no route is created; remove the class to publish it"
    entry_points = annotations["traefik.ingress.kubernetes.io/router.entrypoints"].text("web")
    if not re.search(r"(^|,) *(web|websecure|https?) *(,|$)", entry_points):
        return "its entry points may be private, so no route is created; add web or websecure to publish it"
    return ""


def _blocked(
    ingress: Field, rule: Field, path: Field, targets: Targets, *, may_restrict: bool
) -> BlockedRoute:
    return blocked_path(
        ingress,
        rule["host"].text(),
        path["path"].text() or "/",
        path["pathType"].text(),
        _endpoints(path["backend"], targets),
        targets,
        may_restrict=may_restrict,
    )


def blocked_path(
    origin: Field,
    host: str,
    text: str,
    kind: str,
    endpoints: list[Endpoint],
    targets: Targets,
    *,
    may_restrict: bool,
) -> BlockedRoute:
    """Describe a path that is not imported. kind: its `pathType`. endpoints: where it led."""
    prefix = enclosing_prefix(host, text)
    if is_valid_path(text) and kind in ("Exact", "Prefix"):
        prefix = prefix + EXACT if kind == "Exact" else f"{prefix.rstrip('/')}/"
    groups = [pod.group for _, pod in targets]
    selected = [group for group in groups if any(end in endpoints for end in group.endpoints)]
    return BlockedRoute(
        origin,
        [BlockedPrefix(prefix, may_restrict, is_estimate=not is_valid_path(text))],
        application=[endpoint for group in selected for endpoint in group.endpoints],
        targets=lambda: endpoints,
        is_redundant_on=() if may_restrict else endpoints,
    )


def _settings(annotations: Field) -> Ingress:
    def option(name: str) -> Field:
        current, former = (
            annotations[_NGINX + name],
            annotations[_NGINX.removeprefix("nginx.") + name],
        )
        former.read |= current.value == former.value
        return current or former

    size = _SIZE.fullmatch(option("proxy-body-size").text("0"))
    if size is None:
        raise option("proxy-body-size").invalid("a size such as 8m")
    protocol = {"HTTP": "", "GRPC": "grpc"}.get(str(option("backend-protocol").value).upper())
    if protocol is not None:
        option("backend-protocol").text()
    annotations.accept(**{f"{_NGINX}force-ssl-redirect": "false"})
    return Ingress(
        (),
        redirect=option("ssl-redirect").flag(True),
        protocol=protocol or "",
        sticky=option("affinity").choice({"cookie": True}, False),
        max_body_mb=0 if protocol else math.ceil(int(size[1]) * _MEGABYTES[size[2].lower()]),
        timeout_s=option("proxy-read-timeout").integer(most=86400),
    )


def _endpoints(backend: Field, targets: Targets) -> list[Endpoint]:
    name = (backend["service"]["name"] or backend["serviceName"]).text()
    port = backend["service"]["port"]
    requested = (port["number"] or port["name"] or backend["servicePort"]).text()
    return service_endpoints(name, requested, targets)


def service_endpoints(name: str, requested: str, targets: Targets) -> list[Endpoint]:
    """Return the endpoints of a Service's port. requested: the port's number or name."""
    return [
        endpoint
        for _, pod in targets
        for endpoint in pod.group.endpoints
        if endpoint.original == name and _is_port(endpoint, requested)
    ]


def _add_path(path: Field, route: Ingress, targets: Targets) -> bool:
    """Return whether the path is imported."""
    prefix, endpoints = path["path"].text() or "/", _endpoints(path["backend"], targets)
    if not endpoints:
        path.skip("its service port is not in the imported files")
    elif not is_valid_path(prefix):
        path.skip("only plain path prefixes are supported, not regular expressions")
    elif path["pathType"].text() == "Exact":
        path.skip("a route would also expose the paths below it; use pathType Prefix")
    else:
        for endpoint in endpoints:
            endpoint.routes.append(route._replace(paths=() if prefix == "/" else (prefix,)))
        return True
    return False


def _is_port(endpoint: Endpoint, reference: str) -> bool:
    return (
        not endpoint.udp
        and bool(reference)
        and reference in (str(endpoint.port), endpoint.port_name)
    )
