"""The client options that concern HAProxy."""

from collections.abc import Mapping

import msgspec

from nomadpy.config import client_options

PROGRAM = "ingress.haproxy"
ACCESS_LOG = "ingress.access_log"
TRUSTED_PROXIES = "ingress.trusted_proxies"
MAX_HEADER_KB = "ingress.max_header_kb"
FLOATING_IP = "ingress.floating_ip"
FLOATING_IP_HOOK = "ingress.floating_ip_hook"
KEEPALIVED_CONFIG = "keepalived.conf"
OFF = "off"


class IngressSettings(msgspec.Struct, frozen=True, kw_only=True):
    """program: an absolute path, OFF, or "" to search for it. trusted_proxies: the CIDRs whose forwarded headers are kept."""

    program: str = ""
    http_port: int = 80
    access_log: bool = True
    trusted_proxies: tuple[str, ...] = ()
    floating_ip: str = ""
    floating_ip_hook: str = ""
    max_header_kb: int = 32
    max_connections: int = 0
    prefer_http2: bool = False


def ingress_settings(options: Mapping[str, str]) -> IngressSettings:
    """Read the settings from the client's options. Raises ValueError."""
    return IngressSettings(
        program=client_options.HAPROXY.read(options),
        http_port=client_options.HTTP_PORT.read(options),
        access_log=client_options.ACCESS_LOG.read(options),
        trusted_proxies=client_options.TRUSTED_PROXIES.read(options),
        floating_ip=client_options.FLOATING_IP.read(options),
        floating_ip_hook=client_options.FLOATING_IP_HOOK.read(options),
        max_header_kb=client_options.MAX_HEADER_KB.read(options),
        max_connections=client_options.MAX_CONNECTIONS.read(options),
        prefer_http2=client_options.PREFER_HTTP2.read(options),
    )
