"""Validate the `proxy` blocks of services."""

import re

from nomadpy.hcl.durations import format_duration, go_quote
from nomadpy.jobspec.validation.patterns import valid_hostname
from nomadpy.models.jobs.job import Job, TaskGroup, all_services, proxied_services_of
from nomadpy.models.jobs.service import Service, ServiceProxy
from nomadpy.runtime.units import SECOND

PROTOCOLS = ("tcp", "udp")
BALANCES = ("round_robin", "least_connections")
MAX_WAIT = 600 * SECOND
MAX_ENTRIES = 100
"""The length limit for `allow` and `host_names`."""
_RULE = re.compile(r"([A-Za-z0-9-]{1,128}/)?[^\s/\0][^\s\0]*")


def proxy_errors(service: Service) -> list[str]:
    """Validate a service's `proxy` block."""
    proxy = service.proxy
    if proxy is None:
        return []
    problems = _port_errors(service, proxy)
    if proxy.protocol not in ("", *PROTOCOLS):
        problems.append(f"protocol must be {_either(PROTOCOLS)}; got {go_quote(proxy.protocol)}")
    if proxy.balance not in ("", *BALANCES):
        problems.append(f"balance must be {_either(BALANCES)}; got {go_quote(proxy.balance)}")
    if not 0 <= (proxy.wait or 0) <= MAX_WAIT:
        problems.append(f"wait must be between 0s and {format_duration(MAX_WAIT)}")
    if "${" in service.name:
        problems.append(
            f"service name {go_quote(service.name)} is interpolated on the "
            "client, so other nodes cannot proxy it; use a literal name"
        )
    problems += _list_errors(proxy)
    if proxy.protocol == "udp" and (proxy.allow is not None or proxy.host_names):
        problems.append(
            "allow and host_names are not supported with udp, which is connectionless; remove them"
        )
    return [f"proxy: {problem}" for problem in problems]


def group_proxy_errors(group: TaskGroup) -> list[str]:
    """Return errors for services that require an isolated group network."""
    modes = [network.mode for network in group.networks or ()]
    if any(mode == "bridge" or mode.startswith("cni/") for mode in modes):
        return []
    services = all_services(group)
    problems = [
        f"Service {service.name}: proxy: allow requires an isolated network, because in "
        'host mode callers can bypass the proxy; add network { mode = "bridge" }'
        for service in services
        if service.proxy is not None and service.proxy.allow is not None
    ]
    return problems + [
        f"Service {service.name}: connect upstreams require an isolated "
        'network; add network { mode = "bridge" }'
        for service in services
        if service.upstreams
    ]


def proxied_job_errors(job: Job) -> list[str]:
    """Return the job-level errors for `proxy` blocks."""
    launches = job.periodic is not None or (
        job.parameterized_job is not None and not job.dispatched
    )
    if not launches or all(
        service.proxy is None and service.ingress is None for service in proxied_services_of(job)
    ):
        return []
    return [
        "a periodic or parameterized job cannot have services with a proxy block or an ingress block, because "
        "every child job would claim the same port; move the service to a separate job"
    ]


def _port_errors(service: Service, proxy: ServiceProxy) -> list[str]:
    problems = []
    if not 0 <= proxy.port <= 65535:
        problems.append(f"port {proxy.port} is not between 1 and 65535")
    if not proxy.port and not proxy.host_names and proxy.allow is None:
        problems.append("either port or host_names is required")
    if not service.port_label:
        problems.append(f"service {go_quote(service.name)} has no port for the proxy to connect to")
    return problems


def _list_errors(proxy: ServiceProxy) -> list[str]:
    problems = []
    for name, values in (("allow", proxy.allow), ("host_names", proxy.host_names)):
        if len(values or ()) > MAX_ENTRIES:
            problems.append(f"{name} has more than {MAX_ENTRIES} entries")
    problems += [
        f'allow entries must have the form "job" or "namespace/job"; got {go_quote(rule)}'
        for rule in proxy.allow or ()
        if not _RULE.fullmatch(rule)
    ]
    problems += [
        f"{go_quote(name)} in host_names is not a valid hostname"
        for name in proxy.host_names or ()
        if not valid_hostname(name)
    ]
    return problems


def _either(choices: tuple[str, ...]) -> str:
    return " or ".join(go_quote(choice) for choice in choices)
