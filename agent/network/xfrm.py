"""Filter packets with the kernel's IPsec policies, which no firewall reload touches. All methods block.

`nft flush ruleset` deletes every netfilter rule, and a stopped agent cannot restore them. These policies encrypt nothing:
they only allow or block. They match a packet's addresses from before DNAT, but cannot match its interface.
"""

import re
from collections.abc import Iterable
from typing import NamedTuple

from nomadpy.agent.overlay.host import run

ANY_IPV4, ANY_IPV6 = "0.0.0.0/0", "::/0"
# The lowest number wins, so the policies of a real IPsec VPN take precedence.
TUNNEL_PRIORITIES = range(2_146_460_000, 2_146_460_010)
PERIMETER_PRIORITIES = range(2_146_460_010, 2_146_460_020)

_LISTED = re.compile(
    r"^src (\S+) dst (\S+) (?:proto (\w+) dport (\d+) )?\W*dir (\w+) (action block )?priority (\d+)",
    re.MULTILINE,
)
_PROTOCOL_NAMES = {"6": "tcp", "17": "udp"}
"""`ip` prints numbers on a host without /etc/protocols."""


class Policy(NamedTuple):
    """source, destination: canonical CIDR blocks. direction: "in" or "fwd". protocol: "" for all traffic."""

    priority: int
    action: str
    direction: str
    source: str
    destination: str
    protocol: str = ""
    port: int = 0

    @property
    def selector(self) -> str:
        """The arguments by which the kernel identifies it."""
        port = f" proto {self.protocol} dport {self.port}" if self.protocol else ""
        return f"src {self.source} dst {self.destination}{port} dir {self.direction}"


class Policies:
    """The policies in one range of priorities. Methods raise OverlayError."""

    def __init__(self, priorities: range) -> None:
        self._priorities = priorities
        self._loaded: set[Policy] | None = None

    def load(self, policies: Iterable[Policy]) -> None:
        """Replace the policies. Traffic that both versions treat alike is unaffected throughout."""
        loaded, self._loaded = self._loaded, None
        if loaded is None:
            loaded = self._listed()
        desired = {policy.selector: policy for policy in sorted(policies, reverse=True)}
        lines = [
            f"xfrm policy update {policy.selector} action {policy.action} priority {policy.priority}"
            for policy in sorted({*desired.values()} - loaded)
        ]
        lines += [
            f"xfrm policy delete {policy.selector}"
            for policy in sorted(loaded, reverse=True)
            if policy.selector not in desired
        ]
        if lines:
            run("ip", "-batch", "-", stdin="\n".join([*lines, ""]))
        self._loaded = {*desired.values()}

    def forget(self) -> None:
        """Make the next `load` compare with the kernel, and so restore what was deleted."""
        self._loaded = None

    def _listed(self) -> set[Policy]:
        rows = _LISTED.findall(run("ip", "-oneline", "xfrm", "policy", "list"))
        return {
            Policy(
                int(priority),
                "block" if blocks else "allow",
                direction,
                source,
                destination,
                _PROTOCOL_NAMES.get(protocol, protocol),
                int(port or 0),
            )
            for source, destination, protocol, port, direction, blocks, priority in rows
            if int(priority) in self._priorities
        }
