"""The routes that one job declares, before they are compared with other jobs'. Pure."""

import re
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from nomadpy.jobspec.validation.ingress import exposure_errors
from nomadpy.models.jobs.job import Job, TaskGroup, find_group, is_tagged_for_routing
from nomadpy.models.jobs.service import Service
from nomadpy.models.jobs.task import Task
from nomadpy.models.network.ingress import (
    ANY_HOST,
    DEFAULT_IDLE_TIMEOUT_S,
    DEFAULT_TIMEOUT_S,
    PARTIAL_SEGMENTS_TAG,
    Ingress,
    Route,
    has_routing_tags,
)
from nomadpy.models.nodes.host_ports import host_names
from nomadpy.server.networking.ingress.blocked import BlockedPrefix, tagged_prefixes
from nomadpy.server.networking.ingress.tags import TraefikContext, fabio_routes, traefik_routes
from nomadpy.server.networking.ingress.traefik_middleware import service_at
from nomadpy.server.networking.ingress.traefik_rules import MAX_LENGTH, TagError
from nomadpy.state.tables.service_blocks import BlockKey

MAX_VALUE = 253
"""Longer values of variables are not interpolated, since no host name or path could hold them."""
_TAGS_VERSION = 2
_SERVICE_NAME = re.compile(r"\{\{ *(?:normalize +)?\.Name *\}\}")
_VARIABLE = re.compile(r"\$\{(\w+)\}")


class Declared(NamedTuple):
    """A route without instances, and the group whose allocations serve it."""

    group: str
    route: Route


def job_routes(job: Job, dialects: Sequence[str]) -> list[Declared]:
    """Return a job's routes. dialects: the server setting `ingress_tags`. An `ingress` block overrides the service's tags."""
    if job.stop or job.periodic is not None or (job.parameterized_job and not job.dispatched):
        return []
    return [
        Declared(group.name, replace(route, namespace=job.namespace, jobs=(job.id,)))
        for group in job.task_groups or ()
        for _, route in _group_routes(job, group, dialects)
    ]


def routed_host_names(dialects: Sequence[str], job: Job) -> list[str]:
    """Return the host names in a job's blocks and tags, possibly with duplicates."""
    routes = [route for _, route in job_routes(job, dialects) if not route.problem]
    return [*host_names(job), *(host for route in routes for host in route.hosts)]


def with_tags_version(job: Job, dialects: Sequence[str], default_rule: str) -> Job:
    """Return a submitted job, marked for the full Traefik translation if that changes its routes."""
    chosen = replace(job, traefik_tags_version=None, traefik_default_rule=None)
    if "traefik" in dialects and is_tagged_for_routing(job):
        # A job stores only enough of an oversized rule for its routes to stay blocked.
        for rule in dict.fromkeys((None, default_rule[: MAX_LENGTH + 1] or None)):
            marked = replace(job, traefik_tags_version=_TAGS_VERSION, traefik_default_rule=rule)
            if job_routes(marked, dialects) != job_routes(chosen, dialects):
                chosen = marked
    return chosen


def _group_routes(
    job: Job, group: TaskGroup, dialects: Sequence[str], only: str = ""
) -> Iterator[tuple[BlockKey, Route]]:
    """only: skip the `ingress` blocks of services with another name."""
    services: list[tuple[Task | None, Service]] = [
        (None, service) for service in group.services or ()
    ]
    services += [(task, service) for task in group.tasks or () for service in task.services or ()]
    tagged: list[tuple[BlockKey, Route]] = []
    blocks: list[tuple[BlockKey, Route]] = []
    lost: dict[str, list[BlockedPrefix]] = {}
    for task, service in services:
        key = BlockKey(task.name if task else "", service.port_label)
        if service.ingress is not None:
            if only in ("", service.name):
                blocks.append((key, _from_block(service, service.ingress)))
        elif dialects and has_routing_tags(service.tags):
            resolved = _interpolated(service, _variables(job, group, task))
            routes = _from_tags(job, group, resolved, dialects)
            tagged += [(key, route) for route in routes]
            for dialect in {route.source for route in routes if route.problem}:
                lost.setdefault(key.port, []).extend(tagged_prefixes(dialect, resolved.tags or []))
    for key, route in blocks:
        yield key, _unless_overridden(route, lost.get(key.port, []))
    with_host = {key.port for key, route in (*blocks, *tagged) if set(route.hosts) - {ANY_HOST}}
    for index, (key, route) in enumerate(tagged):
        if route.is_restricted and ANY_HOST in route.hosts and key.port in with_host:
            problem = (
                "a router that restricts access needs a Host matcher if another router has one"
            )
            tagged[index] = (key, replace(route, problem=problem))
    # One service may protect /admin while another serves the rest of the same port.
    blocked = {key.port: route.service for key, route in tagged if route.problem}
    for key, route in tagged:
        if key.port in blocked and not route.problem:
            problem = f'a route of service "{blocked[key.port]}" to the same port is blocked'
            yield key, replace(route, problem=problem)
        else:
            yield key, route


def _unless_overridden(route: Route, blocked: list[BlockedPrefix]) -> Route:
    is_overridden = any(entry.overrides(prefix) for entry in blocked for prefix in route.prefixes)
    if is_overridden and not route.is_restricted:
        problem = "blocked tags may restrict the same URLs of this port; fix or remove them"
        return replace(route, problem=problem)
    return route


def declaring_blocks(route: Route, current: Job, running: Job, group: str) -> set[BlockKey]:
    """Return the blocks through which allocations of version `running` serve a route of version `current`."""
    declared = _working_routes(current, group, route)
    keys = {
        key
        for key, candidate in declared
        if replace(candidate, namespace=route.namespace, jobs=route.jobs, number=route.number)
        == route
    }
    if running.job_modify_index == current.job_modify_index:
        return keys
    earlier = _working_routes(running, group, route)
    if route.source != "ingress":
        # An older version's instances may rely on a middleware that the current one has dropped.
        keys &= {key for key, _ in earlier}
    if not route.is_restricted and any(
        old.is_restricted and _has_taken_over(route, old, declared) for _, old in earlier
    ):
        return set()
    if any(key in keys for key, _ in earlier):
        return keys
    # If the port or task has changed, the earlier one keeps serving the same URLs until it is replaced.
    return {key for key, old in earlier if not set(old.prefixes).isdisjoint(route.prefixes)} or keys


def former_services(route: Route, current: Job, running: Job, group: str) -> set[str]:
    """Return the services of version `running` that have a route's URLs, and that version `current` has renamed.

    An imported route's service is named after its port.
    """
    names = {declared.route.service for declared in job_routes(current, ())}
    return {
        old.service
        for old_group, old in job_routes(running, ())
        if old_group == group and old.service not in names
        if not set(old.prefixes).isdisjoint(route.prefixes)
        if (old.https, old.http2, old.backend_ca) == (route.https, route.http2, route.backend_ca)
    }


def _has_taken_over(route: Route, earlier: Route, declared: list[tuple[BlockKey, Route]]) -> bool:
    """Return whether a route gets requests that went to an earlier version's route."""
    other_prefixes = {
        prefix
        for _, other in declared
        if other.prefixes != route.prefixes
        for prefix in other.prefixes
    }
    return any(
        prefix.startswith(route.prefixes)
        for prefix in earlier.prefixes
        if prefix not in other_prefixes
    )


def _working_routes(job: Job, group: str, template: Route) -> list[tuple[BlockKey, Route]]:
    definition = find_group(job, group)
    dialects = [] if template.source == "ingress" else [template.source]
    routes = _group_routes(job, definition, dialects, template.service) if definition else ()
    return [
        (key, route)
        for key, route in routes
        if route.service == template.service and not route.problem
    ]


def _from_block(service: Service, block: Ingress) -> Route:
    prefixes = block.prefixes
    if PARTIAL_SEGMENTS_TAG in (service.tags or ()):
        partial = {f"{host}{path}/" for host in block.hosts for path in block.paths or ()}
        prefixes = [prefix[:-1] if prefix in partial else prefix for prefix in prefixes]
    return Route(
        service=service.name,
        prefixes=tuple(prefixes),
        strip_path=block.strip_path,
        certificate=block.certificate,
        redirect=block.redirect is not False,
        timeout_s=block.timeout / 1e9 if block.timeout else DEFAULT_TIMEOUT_S,
        idle_timeout_s=block.idle_timeout / 1e9 if block.idle_timeout else DEFAULT_IDLE_TIMEOUT_S,
        max_body_mb=block.max_body_mb,
        sticky=block.sticky,
        http2=block.protocol in ("http2", "grpc"),
        canary_percent=block.canary_percent,
        https=block.protocol == "https",
        backend_ca=block.backend_ca or "",
        backend_name=block.verified_name,
        middleware=tuple(block.middleware or ()),
    )


def _from_traefik(job: Job, group: TaskGroup, service: Service) -> list[Route]:
    label = service.port_label
    ports = [label, f"${{NOMAD_PORT_{label}}}", f"${{NOMAD_HOST_PORT_{label}}}"]
    for network in group.networks or ():
        for port in (*(network.reserved_ports or ()), *(network.dynamic_ports or ())):
            ports += [
                str(number) for number in (port.value, port.to) if port.label == label and number
            ]

    def auth_service(host: str, port: str) -> str:
        is_own = host == f"${{NOMAD_ADDR_{label}}}" or (
            host == f"${{NOMAD_IP_{label}}}" and port in ports
        )
        return service.name if is_own else service_at(host, port)

    rule = job.traefik_default_rule or ""
    if len(rule) <= MAX_LENGTH:
        rule = _SERVICE_NAME.sub(lambda _: service.name, rule)
    routes = traefik_routes(
        service.tags or [], TraefikContext(rule, tuple(ports), auth_service, service.name)
    )
    if job.traefik_tags_version:
        return routes
    try:
        return traefik_routes(service.tags or [])
    except TagError:
        raise TagError(
            "its tags could not be routed when the job was submitted; to publish it, finalize any upgrade, "
            "resolve any host name conflict, and run the job again"
        ) from None


def _from_tags(
    job: Job, group: TaskGroup, service: Service, dialects: Sequence[str]
) -> list[Route]:
    routes: list[Route] = []
    for dialect in dialects:
        try:
            routes += (
                _from_traefik(job, group, service)
                if dialect == "traefik"
                else fabio_routes(service.tags or [])
            )
        except TagError as error:
            blocked = tagged_prefixes(dialect, service.tags or [])
            prefixes = tuple(dict.fromkeys(entry.prefix for entry in blocked))
            routes.append(Route(source=dialect, prefixes=prefixes, problem=str(error)))
    exposure = next(exposure_errors(service), "")
    return [
        replace(
            route,
            service=service.name,
            number=number,
            problem=route.problem or exposure,
            # Canaries are registered with their own tags, so the load balancer would not have found them.
            canary_percent=0
            if service.canary_tags and service.canary_tags != service.tags
            else None,
        )
        for number, route in enumerate(routes)
    ]


def _variables(job: Job, group: TaskGroup, task: Task | None) -> dict[str, str]:
    """The runtime variables that are the same in every allocation."""
    meta = {**(job.meta or {}), **(group.meta or {}), **(task.meta or {} if task else {})}
    return {
        **{f"NOMAD_META_{key.upper()}": value for key, value in meta.items()},
        **{f"NOMAD_META_{key}": value for key, value in meta.items()},
        **({"NOMAD_TASK_NAME": task.name} if task is not None else {}),
        "NOMAD_JOB_ID": job.id,
        "NOMAD_JOB_NAME": job.name,
        "NOMAD_GROUP_NAME": group.name,
        "NOMAD_NAMESPACE": job.namespace,
    }


def _interpolated(service: Service, variables: dict[str, str]) -> Service:
    def value(match: re.Match[str]) -> str:
        replacement = variables.get(match[1], match[0])
        return replacement if len(replacement) <= MAX_VALUE else match[0]

    return replace(
        service,
        name=_VARIABLE.sub(value, service.name),
        tags=[_VARIABLE.sub(value, tag) for tag in service.tags or ()],
        canary_tags=[_VARIABLE.sub(value, tag) for tag in service.canary_tags or ()],
    )
