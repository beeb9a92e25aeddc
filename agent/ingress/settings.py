"""The client options that concern HAProxy."""

from __future__ import annotations

import contextlib
import ipaddress
import os
import re
from collections.abc import Mapping

import msgspec

from nomadpy.agent.proxy.listen_addresses import HTTP_PORT, port_of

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


def ingress_settings(options: Mapping[str, str]) -> IngressSettings:
    """Read the settings from the client's options. Raises ValueError."""
    program = options.get(PROGRAM, "")
    if program not in ("", OFF) and not os.path.isabs(program):
        raise ValueError(f'"{PROGRAM}" must be an absolute path or "{OFF}", not {program!r}')
    access_log = options.get(ACCESS_LOG, "true")
    if access_log not in ("true", "false"):
        raise ValueError(f'"{ACCESS_LOG}" must be "true" or "false", not {access_log!r}')
    entries = filter(None, map(str.strip, options.get(TRUSTED_PROXIES, "").split(",")))
    try:
        trusted = tuple(str(ipaddress.ip_network(entry)) for entry in entries)
    except ValueError as error:
        raise ValueError(f'"{TRUSTED_PROXIES}" must list CIDRs: {error}') from error
    hook = options.get(FLOATING_IP_HOOK, "")
    if hook and not re.fullmatch(r"/[\w./+-]+", hook, re.ASCII):
        raise ValueError(
            f'"{FLOATING_IP_HOOK}" must be an absolute path without spaces or arguments, not {hook!r}'
        )
    header_kb = options.get(MAX_HEADER_KB, str(IngressSettings().max_header_kb))
    if not (header_kb.isdecimal() and 16 <= int(header_kb) <= 256):
        raise ValueError(f'"{MAX_HEADER_KB}" must be a number from 16 to 256, not {header_kb!r}')
    return IngressSettings(
        program=program,
        http_port=port_of(options, HTTP_PORT),
        access_log=access_log == "true",
        trusted_proxies=trusted,
        floating_ip=_floating_ip(options.get(FLOATING_IP, "").strip()),
        floating_ip_hook=hook,
        max_header_kb=int(header_kb),
    )


def _floating_ip(text: str) -> str:
    with contextlib.suppress(ValueError):
        address = ipaddress.IPv4Address(text)
        if not (
            address.is_loopback
            or address.is_multicast
            or address.is_unspecified
            or address.is_reserved
        ):
            return text
    if text:
        raise ValueError(
            f'"{FLOATING_IP}" must be one unicast IPv4 address without a prefix length, not {text!r}'
        )
    return ""
