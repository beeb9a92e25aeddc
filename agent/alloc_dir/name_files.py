"""Generate the hosts and resolv.conf files for an allocation's network. Pure, except for `host_resolv_conf`."""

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
    texts = [_read(RESOLV_CONF), _read(_BEHIND_STUB)]
    # With only a loopback server, such as dnsmasq, the search domains still apply.
    return next((text for text in texts if servers(reachable(text))), texts[0])


def _read(path: str) -> str:
    try:
        with open(path, encoding="utf-8", errors="replace") as file:
            return file.read(64 * 1024)
    except OSError:
        return ""


def resolv_conf(dns: DNSConfig | None, host: str, own: str = "", search: str = "") -> str:
    """Generate an allocation's /etc/resolv.conf from the job's settings, with the host's as defaults.

    own: the node's DNS server, which replaces the host's; "" if there is none.
    search: a domain that it serves. It is searched after the job's domains or the host's, so that it shadows none of their names.
    """
    # `domain` is the older spelling of a `search` with one entry.
    lines = [re.sub(r"^domain\b", "search", line) for line in reachable(host).splitlines()]
    requested = dns or DNSConfig()

    def choose(key: str, values: list[str] | None, *, one_line: bool) -> list[str]:
        if not values:
            return [line for line in lines if line.split()[0] == key]
        return [f"{key} {' '.join(values)}"] if one_line else [f"{key} {value}" for value in values]

    searches = choose("search", requested.searches, one_line=True)
    options = choose("options", requested.options, one_line=True)
    if search and own and not requested.servers:
        domains = [*_domains(searches), search]
        if _searches_only_the_cluster(requested) and not _searches_dotted_names_first(options):
            domains += _domains(choose("search", None, one_line=True))
        searches = [" ".join(("search", *dict.fromkeys(domains)))]
    chosen = [
        *searches,
        *choose("nameserver", requested.servers or ([own] if own else None), one_line=False),
        *options,
    ]
    return "".join(f"{line}\n" for line in chosen)


def _domains(search_lines: list[str]) -> list[str]:
    """Return the domains of the last `search` line, which is the only one that resolvers use.

    systemd-resolved writes "." if there are none. Its stub refuses a single label, and glibc tries no domain after a refusal.
    """
    domains = search_lines[-1].split()[1:] if search_lines else []
    return [domain for domain in domains if domain != "."]


def _searches_only_the_cluster(dns: DNSConfig) -> bool:
    """Whether a job's search domains only stand for its stack, so that they do not replace the host's."""
    return all(domain.endswith(f".{VIRTUAL_ZONE}.nomad") for domain in dns.searches or ())


def _searches_dotted_names_first(option_lines: list[str]) -> bool:
    """Whether `ndots` is raised, so that a wildcard record in one of the host's domains would capture `example.com`."""
    values = re.findall(r"\bndots:(\d{1,2})", " ".join(option_lines))
    return bool(values) and int(values[-1]) > 1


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
