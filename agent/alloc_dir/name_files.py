"""Generate the hosts and resolv.conf files for an allocation's network. Pure, except for `host_resolv_conf`."""

from __future__ import annotations

import ipaddress
import re

from nomadpy.models.jobs.resources import DNSConfig
from nomadpy.models.network.policy import VIRTUAL_ZONE

RESOLV_CONF = "/etc/resolv.conf"
HOSTS = "/etc/hosts"
_BEHIND_STUB = "/run/systemd/resolve/resolv.conf"
_FIXED = """\
127.0.0.1 localhost
::1 localhost ip6-localhost ip6-loopback
fe00::0 ip6-localnet
ff00::0 ip6-mcastprefix
ff02::1 ip6-allnodes
ff02::2 ip6-allrouters
"""


def hosts_file(hostname: str, addresses: list[str]) -> str:
    """Generate an allocation's /etc/hosts."""
    return _FIXED + "".join(f"{address} {hostname}\n" for address in addresses if address)


def host_resolv_conf() -> str:
    """Return the host's resolv.conf, bypassing the systemd-resolved stub, which only the host can reach."""
    for path in (RESOLV_CONF, _BEHIND_STUB):
        try:
            with open(path, encoding="utf-8", errors="replace") as file:
                text = file.read(64 * 1024)
        except OSError:
            continue
        if servers(reachable(text)):
            return text
    return ""


def resolv_conf(dns: DNSConfig | None, host: str, own: str = "", search: str = "") -> str:
    """Generate an allocation's /etc/resolv.conf from the job's settings, with the host's as defaults.

    own: the node's DNS server, which replaces the host's; "" if there is none.
    search: a domain that it serves. It is searched last, so that it shadows no other name.
    """
    # `domain` is the older spelling of a `search` with one entry.
    lines = [re.sub(r"^domain\b", "search", line) for line in reachable(host).splitlines()]
    requested = dns or DNSConfig()

    def choose(key: str, values: list[str] | None, *, one_line: bool) -> list[str]:
        if not values:
            return [line for line in lines if line.split()[0] == key]
        return [f"{key} {' '.join(values)}"] if one_line else [f"{key} {value}" for value in values]

    searches = choose("search", requested.searches, one_line=True)
    if search and own and not requested.servers:
        # Resolvers use only the last `search` line.
        words = searches[-1].split() if searches else ["search"]
        searches = [" ".join(dict.fromkeys((*words, search)))]
    chosen = [
        *searches,
        *choose("nameserver", requested.servers or ([own] if own else None), one_line=False),
        *choose("options", requested.options, one_line=True),
    ]
    return "".join(f"{line}\n" for line in chosen)


def servers(text: str) -> list[str]:
    """The DNS servers in a resolv.conf."""
    return [
        words[1]
        for line in text.splitlines()
        if len(words := line.split()) > 1 and words[0] == "nameserver"
    ]


def reachable(text: str) -> str:
    """Return the significant lines, minus loopback servers, which other network namespaces cannot reach."""
    kept = []
    for line in text.splitlines():
        words = line.split()
        if not words or words[0][0] in "#;":
            continue
        if words[0] == "nameserver" and len(words) > 1 and _is_loopback(words[1]):
            continue
        kept.append(line.strip())
    return "".join(f"{line}\n" for line in kept)


def _is_loopback(address: str) -> bool:
    try:
        return ipaddress.ip_address(address.partition("%")[0]).is_loopback
    except ValueError:
        return False


def virtual_domain(namespace: str) -> str:
    """Return the search domain for a namespace's short service names, or "" if it is too long for a DNS label."""
    return f"{namespace.lower()}.{VIRTUAL_ZONE}.nomad" if len(namespace) <= 63 else ""
