"""Find the problems of nodes, servers and their hosts. Pure."""

from collections import Counter
from collections.abc import Iterable

from nomadpy.feature_state.alerts import ALERTS
from nomadpy.feature_state.network import node_subnets
from nomadpy.feature_state.web_certificates import WEB_CERTIFICATES
from nomadpy.models.cluster.alerts import MAX_CLOCK_SKEW_S, HostFinding
from nomadpy.models.network.overlay import PROBLEM_ATTRIBUTE
from nomadpy.models.nodes.node import Node, has_left, is_drained, is_rebooting, is_suspect
from nomadpy.server.kernel.problems import Condition, Facts, HostState, Problem, Results, command
from nomadpy.server.storage.growth import filling
from nomadpy.state.engine.table import values
from nomadpy.state.tables.host_volumes import written_static_volumes

LOST_S = 30
"""Longer than an agent restart."""
MAINTENANCE_S = 900
_CHECK_HOST = "Check the host's power and network, and `systemctl status nomadpy`."


def responds(node: Node) -> bool:
    """Whether a node is ready and connected."""
    return node.status == "ready" and not is_suspect(node)


def lost_nodes(facts: Facts) -> Results:
    """A node is expected to go away after a drain, when it leaves, or when its host is reinstalled."""
    present = {(node.name, node.http_addr) for node in facts.state.nodes() if responds(node)}
    name_counts = Counter(node.name for node in facts.state.nodes())
    for node in facts.state.nodes():
        # A machine that took over the name and address of one that left does not have its data.
        if (node.name, node.http_addr) in present and not has_left(node):
            continue
        condition = Condition("node-lost", f"host/{node.name}", object_id=node.id)
        if has_left(node) and (volumes := written_static_volumes(facts.state, node)):
            yield condition.problem(
                "warning",
                f"The node left with what jobs wrote to its static host volumes: {', '.join(volumes)}",
                "If the data is needed, start the host again or keep its disk.",
                wait_s=LOST_S,
            )
        if has_left(node) or _in_maintenance(node):
            continue
        if node.status == "initializing":
            yield condition.unknown()
            continue
        operand = node.name if name_counts[node.name] == 1 else node.id[:8]
        next_step = f"{_CHECK_HOST} `nomadpy node status {node.id[:8]}` shows what ran there. {_replace(operand)}"
        if any(certificate.jobs for certificate in values(facts.state.rows(WEB_CERTIFICATES))):
            next_step += " If your sites' DNS records list it, remove its address until it is back."
        problem = condition.problem(
            "critical",
            f"The node is {'not responding' if node.status == 'ready' else node.status}",
            next_step,
            wait_s=LOST_S,
            group=condition.subject,
        )
        allocs = facts.state.allocs_by_node(node.id)
        yield problem._replace(affects=frozenset(alloc.namespace for alloc in allocs))


def copies(facts: Facts) -> Results:
    """Report each machine that has started from a copy of a host's disk."""
    for name, holder, copy in facts.host_copies:
        add = command("cluster add -node NEW_NAME", "default", f"root@{copy.host}")
        yield Condition("host-cloned", f"host/{name}", object_id=copy.address).problem(
            "warning",
            f"The machine at {copy.host} has the same identity as {name} at {holder.host}, "
            "because one's disk is a copy of the other's. It runs nothing",
            f"Power it off, or turn it into a new host with {add}.",
        )


def lost_servers(facts: Facts) -> Results:
    """A cluster with a single server never had any failure tolerance, so it gets no alert for that."""
    for server in facts.servers:
        if server.is_alive:
            continue
        condition = Condition("server-lost", f"host/{server.name}")
        if not (server.is_peer or facts.state.rows(ALERTS).get(condition.id)):
            continue  # Only the leader at the time learns of a force-leave.
        planned = any(
            node.name == server.name and _in_maintenance(node) for node in facts.state.nodes()
        )
        yield condition.problem(
            "critical",
            "The server is not responding"
            + ("" if server.is_peer else ", and no longer counts toward the quorum"),
            f"{_CHECK_HOST} {_replace(server.name)}",
            wait_s=MAINTENANCE_S if planned else LOST_S,
            group=condition.subject,
        )
    voters = [server for server in facts.servers if server.is_voter]
    alive = sum(server.is_alive for server in voters)
    if len(facts.servers) > 1 and alive <= len(voters) // 2 + 1:
        yield Condition("no-failure-tolerance", "servers").problem(
            "warning",
            f"The cluster cannot survive the loss of another server ({alive} of {len(facts.servers)} are voting)",
            "Start the stopped servers, replace a dead one with `nomadpy cluster replace`, or add one with `nomadpy cluster add -server`.",
            wait_s=MAINTENANCE_S,
        )


def hosts(facts: Facts) -> Results:
    """Interpret the agents' reports."""
    names = [server.name for server in facts.servers] + [node.name for node in facts.state.nodes()]
    for name in dict.fromkeys(names):
        disk, clock, certificate = (
            Condition(kind, f"host/{name}")
            for kind in ("disk-full", "clock-skew", "agent-certificate")
        )
        if (host := facts.hosts.get(name)) is None:
            yield from (disk.unknown(), clock.unknown(), certificate.unknown())
            continue
        yield from _disks(facts, name, host, disk)
        if problem := _worst(certificate, host.report.certificates, group="agent certificates"):
            yield problem
        if host.skew_s > MAX_CLOCK_SKEW_S:
            yield clock.problem(
                "warning",
                f"The clock differs from the leader's by at least {host.skew_s:.0f} seconds",
                "Run `timedatectl set-ntp true` on both hosts.",
                wait_s=45,
                group="clocks",
            )


def tunnels(facts: Facts) -> Results:
    """Report the nodes that are outside the cluster network, or cannot reach a live node through it."""
    state = facts.state
    if not node_subnets.cluster_network(state).enabled or state.node_count() < 2:
        return
    live = {
        row.subnet: node.name
        for node in state.nodes()
        if responds(node) and (row := node_subnets.node_subnet(state, node.id))
    }
    for node in state.nodes():
        condition = Condition("tunnel-broken", f"host/{node.name}")
        if responds(node) and (reason := (node.attributes or {}).get(PROBLEM_ATTRIBUTE)):
            cause = f"The node is outside the cluster network: {reason}"
            yield condition.problem(
                "warning", cause, "See `nomadpy network status`.", wait_s=300, group="tunnels"
            )
        elif (host := facts.hosts.get(node.name)) is None:
            if (stored := state.rows(ALERTS).get(condition.id)) and stored.severity == "critical":
                yield condition.unknown()
        elif peers := [live[subnet] for subnet in host.report.unreachable if subnet in live]:
            yield condition.problem(
                "critical",
                f"Cannot reach {', '.join(peers)} through the cluster network",
                "Run `nomadpy doctor` on both hosts, and check any cloud firewall between them.",
                wait_s=45,
                group="tunnels",
            )


def hosts_with_lost_pings(facts: Facts) -> list[str]:
    """Return the names of the hosts that could not reach a peer through the tunnel in their last report."""
    return [name for name, host in facts.hosts.items() if host.report.unreachable]


def _in_maintenance(node: Node) -> bool:
    return is_drained(node) and node.drain_strategy is None and not is_rebooting(node)


def _replace(name: str) -> str:
    return f"If it will not return, run {command('cluster replace', 'default', name, 'USER@NEW')}."


def _disks(facts: Facts, name: str, host: HostState, condition: Condition) -> Results:
    if problem := _worst(condition, host.report.disks):
        yield problem
        return
    for disk in host.report.disks:
        yield from filling(
            facts,
            condition,
            (name, disk.path),
            disk.free_bytes,
            disk.message,
            "Find out what is growing, or grow the file system.",
        )


def _worst(
    condition: Condition, findings: Iterable[HostFinding], group: str = ""
) -> Problem | None:
    problems = [finding for finding in findings if finding.status in ("warn", "fail")]
    if not problems:
        return None
    worst = max(problems, key=lambda finding: finding.status == "fail")
    return condition.problem(
        "critical" if worst.status == "fail" else "warning", worst.message, worst.fix, group=group
    )
