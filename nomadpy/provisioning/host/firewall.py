"""Read, add and remove a host's ufw and firewalld rules."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable, Iterator

from nomadpy.provisioning.host.process import Report, attempt, run

_TIMEOUT_S = 30
_UFW_RULE = re.compile(
    r"^ufw (allow from (?P<source>\S+) to any port (?P<ports>[\d:]+) proto (?P<protocol>tcp|udp))$",
    re.MULTILINE,
)
_RICH_RULE = re.compile(
    r'^rule family="ipv[46]" source address="(?P<source>[^"]+)" '
    r'port port="(?P<ports>[\d-]+)" protocol="(?P<protocol>tcp|udp)" accept$',
    re.MULTILINE,
)

SourceRule = tuple[str, int, int, str, list[str]]
"""A protocol, the first and last port, the source address, and the commands that remove the rule."""


def has_ufw() -> bool:
    """Return whether ufw is enabled."""
    return "Status: active" in attempt("ufw", "status", timeout_s=_TIMEOUT_S).stdout


def zones(interfaces: Iterable[str]) -> dict[str, str]:
    """Return firewalld's zone for each interface, or {} if it is not running."""
    if not _firewalld("--state"):
        return {}
    return {
        name: _firewalld(f"--get-zone-of-interface={name}") or _firewalld("--get-default-zone")
        for name in interfaces
    }


def source_rules(_report: Report) -> list[SourceRule]:
    """Return the rules that open ports to one source, in the form in which setup adds them."""
    return [*_ufw_rules(), *_firewalld_rules()]


def change(_report: Report, commands: list[str]) -> None:
    """Run commands that add or remove rules. Raises HostError."""
    for command in commands:
        run(*shlex.split(command), doing=f"running `{command}`")


def _ufw_rules() -> Iterator[SourceRule]:
    for match in _UFW_RULE.finditer(attempt("ufw", "show", "added", timeout_s=_TIMEOUT_S).stdout):
        yield _rule(match, [f"ufw delete {match[1]}"])


def _firewalld_rules() -> Iterator[SourceRule]:
    for zone in re.findall(r"^[\w-]+", _firewalld("--get-active-zones"), re.MULTILINE):
        for match in _RICH_RULE.finditer(_firewalld(f"--zone={zone}", "--list-rich-rules")):
            remove = f"firewall-cmd --zone={zone} --remove-rich-rule={shlex.quote(match[0])}"
            yield _rule(match, [remove, f"{remove} --permanent"])


def _rule(match: re.Match[str], removal: list[str]) -> SourceRule:
    ports = [int(port) for port in re.split("[:-]", match["ports"])]
    return match["protocol"], ports[0], ports[-1], match["source"], removal


def _firewalld(*flags: str) -> str:
    result = attempt("firewall-cmd", *flags, timeout_s=_TIMEOUT_S)
    return "" if result.returncode else result.stdout.strip()
