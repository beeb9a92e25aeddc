"""Which nodes should take ingress traffic, and which of them share a floating IP. Pure."""

from nomadpy.feature_state.catalog.nodes import host_of, node_address
from nomadpy.models import gotime
from nomadpy.models.network.ingress import FLOATING_ATTRIBUTE, POOL_META, FloatingPeer
from nomadpy.models.nodes.node import Node, is_drained, is_suspect, reboots_in_place
from nomadpy.pki.roles import Identity
from nomadpy.state.engine.table import select
from nomadpy.state.engine.watch import Key
from nomadpy.state.reads import Reads
from nomadpy.state.schema import NODE_POOLS, NODES
from nomadpy.state.tables import restore_mode

WATCHED: list[Key] = [("by", NODES.name, index, True) for index in ("drained", "floating_ip")]
_HANDOVER_NS = 30 * 10**9


def may_serve(reads: Reads, peer: Identity) -> bool:
    """Whether an agent gets the routes and their keys. Its certificate decides, because a host can report anything."""
    if not peer.node_pool:
        return True
    pool = reads.node_pool(peer.node_pool)
    return pool is not None and (pool.meta or {}).get(POOL_META) == "true"


def watched_for(peer: Identity) -> list[Key]:
    """Return what `may_serve` depends on."""
    return [("table", NODE_POOLS.name)] if peer.node_pool else []


def drained_nodes(reads: Reads) -> list[str]:
    """Return the IDs of the nodes that load balancers should avoid."""
    drained = select(reads.rows(NODES), "drained", True)
    return [node.id for node in drained if not reboots_in_place(node)]


def floating_peers(reads: Reads) -> list[FloatingPeer]:
    """Return the nodes with a floating IP, including those that are down, which may return while the servers are away."""
    # A node claims the address only once it is listed here.
    members = [] if restore_mode.is_rehearsal(reads) else _members(reads)
    taken = _node_addresses(reads) if members else set()
    return [peer for peer, _, _ in members if peer.floating_ip not in taken]


def handover_deadline_ns(reads: Reads, node: Node) -> int:
    """Return until when a node's drain waits for it to pass on its floating IP, or 0."""
    members = _members(reads)
    held = {peer.floating_ip for peer, member, holds in members if holds and member.id == node.id}
    if node.drain_strategy and any(p.available and p.floating_ip in held for p, _, _ in members):
        return gotime.to_ns(node.drain_strategy.started_at) + _HANDOVER_NS
    return 0


def floating_holders(reads: Reads) -> dict[str, list[str]]:
    """Return the names of the responding nodes that hold each floating IP."""
    holders: dict[str, list[str]] = {}
    for peer, node, holds in _members(reads):
        holders.setdefault(peer.floating_ip, []).extend([node.name] if holds else [])
    return holders


def floating_problems(reads: Reads) -> list[str]:
    """Describe each floating IP that does not have exactly one holder."""
    problems = []
    for address, names in sorted(floating_holders(reads).items()):
        if address in _node_addresses(reads):
            problems.append(f"floating IP {address} is a node's own address; choose an unused one")
        elif not names:
            problems.append(f"no responding node holds floating IP {address}")
        elif len(names) > 1:
            problems.append(
                f"floating IP {address} has several holders ({', '.join(sorted(names))}); "
                "allow VRRP (IP protocol 112) between these nodes"
            )
    return problems


def _members(reads: Reads) -> list[tuple[FloatingPeer, Node, bool]]:
    """Return each peer, its node, and whether it holds the address."""
    members = []
    for node in select(reads.rows(NODES), "floating_ip", True):
        match (node.attributes or {})[FLOATING_ATTRIBUTE].split():
            case [floating_ip, state, "via", address]:
                responds = node.status == "ready" and not is_suspect(node)
                peer = FloatingPeer(
                    floating_ip=floating_ip,
                    address=address,
                    available=responds and state != "stopped" and not is_drained(node),
                )
                members.append((peer, node, responds and state == "active"))
    return members


def _node_addresses(reads: Reads) -> set[str]:
    nodes = [node for node in reads.nodes() if node.status != "down"]
    return {*map(node_address, nodes), *(host_of(node.http_addr) for node in nodes)}
