"""Validate the `ingress` blocks of services."""

import re
from collections.abc import Iterator

from nomadpy.hcl.durations import go_quote
from nomadpy.jobspec.validation.patterns import valid_label
from nomadpy.models.jobs.service import Service
from nomadpy.models.network.ingress import MAX_PREFIXES, Ingress, is_valid_host, is_valid_path
from nomadpy.runtime.units import SECOND

MAX_TIMEOUT = 24 * 3600 * SECOND
MAX_BODY_MB = 1_000_000
MAX_CA_BYTES = 16 * 1024
_PEM_CERTIFICATES = re.compile(
    r"\s*+(?:^-----BEGIN CERTIFICATE-----\r?\n(?:[A-Za-z0-9+/=]++\r?\n)++-----END CERTIFICATE-----\s*+)++",
    re.ASCII | re.MULTILINE,
)
_CERTIFICATE = re.compile(r"([a-zA-Z0-9][a-zA-Z0-9._-]{0,127})?")


def ingress_errors(service: Service) -> list[str]:
    """Validate a service's `ingress` block."""
    block = service.ingress
    if block is None:
        return []
    problems = [*exposure_errors(service), *_match_errors(block), *_setting_errors(block)]
    problems += _backend_errors(block)
    if block.middleware:
        from nomadpy.jobspec.validation.middleware import middleware_errors

        problems += middleware_errors(block.middleware)
    return [f"ingress: {problem}" for problem in problems]


def exposure_errors(service: Service) -> Iterator[str]:
    """Yield why a service cannot be the target of a route."""
    if "${" in service.name or not valid_label(service.name):
        yield f"service name {go_quote(service.name)} must be a literal DNS label"
    if not service.port_label:
        yield "the service has no port to route to"
    if service.meshed:
        yield (
            "a service with proxy.allow or a Connect sidecar accepts only other tasks, and a route "
            "would open it to everyone; declare a separate service for public traffic"
        )
    if service.address:
        yield "a route must lead to the job's own tasks; remove the service's address"
    if service.proxy is not None and service.proxy.protocol == "udp":
        yield "a route cannot lead to a udp service"


def _match_errors(block: Ingress) -> Iterator[str]:
    hosts, paths = (
        block.host_names or [],
        [*(block.paths or ()), *(block.exact_paths or ())] or ["/"],
    )
    if not hosts:
        yield "host_names is required"
    if len(hosts) * len(paths) > MAX_PREFIXES:
        yield f"there are more than {MAX_PREFIXES} combinations of host_names and paths"
        return
    for name in hosts:
        if not is_valid_host(name):
            yield (
                f'{go_quote(name)} in host_names must be a name such as "www.example.org" or '
                '"*.example.org", without a scheme, port or runtime variable'
            )
    for path in paths:
        if not is_valid_path(path):
            yield (
                f'{go_quote(path)} in paths must be a prefix such as "/api": up to 256 letters, '
                "digits and characters of ._~/@:+=,%-"
            )


def _backend_errors(block: Ingress) -> Iterator[str]:
    if block.backend_ca is None:
        if block.backend_name is not None:
            yield "backend_name requires backend_ca"
        return
    if block.protocol != "https":
        yield 'backend_ca requires protocol = "https"'
    if len(block.backend_ca) > MAX_CA_BYTES or not _PEM_CERTIFICATES.fullmatch(block.backend_ca):
        yield 'backend_ca must be up to 16 KiB of PEM certificates, without a key or other text, as in file("ca.pem")'
    elif (
        "*" in block.verified_name
        or len(block.verified_name) > 128
        or not is_valid_host(block.verified_name)
    ):
        yield "set backend_name to a host name in the instances' certificate, of up to 128 characters and without a wildcard"


def _setting_errors(block: Ingress) -> Iterator[str]:
    if not _CERTIFICATE.fullmatch(block.certificate):
        yield 'certificate must be "acme", "cluster" or the name of an uploaded certificate'
    if block.protocol not in ("", "http", "https", "http2", "grpc"):
        yield f'protocol must be "http", "https", "http2" or "grpc"; got {go_quote(block.protocol)}'
    for name, value in (("timeout", block.timeout), ("idle_timeout", block.idle_timeout)):
        if value is not None and not SECOND <= value <= MAX_TIMEOUT:
            yield f"{name} must be between 1s and 24h"
    if not 0 <= block.max_body_mb <= MAX_BODY_MB:
        yield f"max_body_mb must be between 0 (no limit) and {MAX_BODY_MB}"
    if block.max_body_mb and block.protocol == "grpc":
        yield "max_body_mb cannot limit gRPC streams; set a message size limit in the server instead"
    if not 0 <= (block.canary_percent or 0) <= 100:
        yield "canary_percent must be between 0 and 100"
    if not 0 <= (block.canary_max_error_percent or 0) < 100:
        yield "canary_max_error_percent must be between 0 and 99"
