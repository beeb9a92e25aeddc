"""Make new TCP connections to a virtual address wait while its instances are being replaced. Pure.

The kernel drops the refusal, so the client retransmits its SYN, and each attempt goes to the instances of that moment.
Holds expire in the kernel, so they end even if the agent is down.
"""

from collections.abc import Collection

from nomadpy.agent.policy.nft_script import TABLE, Set
from nomadpy.agent.policy.view import View
from nomadpy.agent.resets.sockets import FAULT_RESET_DSCP
from nomadpy.models.nodes.proxy import DEFAULT_WAIT_S

HOLD_S = round(DEFAULT_WAIT_S)
HELD = "held"
HELD_SET = Set("ipv4_addr; flags timeout", {})
RULES = (
    # Without an instance, the destination was not translated.
    f"ip daddr @{HELD} tcp flags & (syn | ack) == syn drop",
    # An instance does not listen yet. Only the reset that answers a SYN has this sequence number.
    # The resets of an injected fault are exempt, because they must reach the client.
    (
        f"tcp flags & rst == rst tcp sequence 0 ip dscp != {FAULT_RESET_DSCP} "
        f"ct original ip daddr @{HELD} drop"
    ),
)


def to_hold(before: View, after: View) -> list[str]:
    """Return the virtual addresses that lost a healthy instance or gained an instance. A service's first start does not count."""
    holdable = set(before.holdable).intersection(after.holdable)
    if not holdable:
        return []
    lost = _healthy(before) - _healthy(after)
    gained = _registered(after) - _registered(before)
    return sorted(holdable.intersection(address for address, _ in lost | gained))


def start_holds(addresses: Collection[str]) -> list[str]:
    """Return the nftables commands that start or extend holds."""
    if not addresses:
        return []
    keys = ", ".join(addresses)
    elements = ", ".join(f"{address} timeout {HOLD_S}s" for address in addresses)
    add = f"add element ip {TABLE} {HELD} {{ {elements} }}"
    # Adding an existing element keeps its expiry, and deleting a missing one fails.
    return [add, f"delete element ip {TABLE} {HELD} {{ {keys} }}", add]


def _healthy(view: View) -> set[tuple[str, str]]:
    return {(address, row.alloc_id) for row in view.endpoints.values() for address in row.serves}


def _registered(view: View) -> set[tuple[str, str]]:
    rows = view.endpoints.values()
    return _healthy(view) | {(address, row.alloc_id) for row in rows for address in row.standby}
