"""The conflict check for host ports: static ports, proxy ports, the ingress and the agents' own ports.

Proxy ports and the ingress listen on every node, so they are decided when a job is registered. The state machine runs the check,
so of two concurrent claims the first in the log wins. Conflicts that concern a single node (two static ports, or a static port and
the agent's HTTP port) are left to the scheduler, which picks another node: see scheduler/capacity/ports.py.

Only claims that a job does not already hold are checked. A job that was registered with a conflict can still be updated, scaled
and rescheduled.
"""

from collections.abc import Iterable, Iterator
from fnmatch import fnmatchcase
from typing import NamedTuple

from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.allocations.exclusive_resources import holds_alone, ports_of
from nomadpy.models.jobs.job import Job, proxied_services_of
from nomadpy.models.nodes.host_ports import (
    BRIDGES,
    CLAIMS_FORMAT,
    DEFAULT_AGENT_PORTS,
    ON_DEMAND,
    AgentPort,
    agent_ports,
    ingress_uses,
    proxy_ports,
    static_ports,
)
from nomadpy.models.nodes.node import FEATURES_ATTRIBUTE, SHARED_DNS_PORT, Node
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.state import schema
from nomadpy.state.claim_index import LISTENER, PROXY_PORT, STATIC_PORT, keys
from nomadpy.state.engine.table import values
from nomadpy.state.reads import Reads
from nomadpy.state.tables import ingress, proxies
from nomadpy.state.tables.proxies import MayRead, job_named, no_other_namespace

_SHARED_DNS_PORT_FORMAT = 11
_SHARE_DNS = "unless it is published on all addresses and the cluster is fully upgraded"
_MOVE_INGRESS = 'or move the ingress with the client option "proxy.web_port" or "ingress.http_port"'


class _Claims(NamedTuple):
    """proxied: protocols and ports. ingress: the ingress listeners that its host names need."""

    static: list[int]
    proxied: list[tuple[str, int]]
    ingress: frozenset[str]


def conflicts(reads: Reads, job: Job, may_read: MayRead = no_other_namespace) -> list[str]:
    """Return why a job cannot have the ports and host names that it claims; empty if it can.

    may_read: the other namespaces whose jobs the messages may name.
    """
    if not static_ports(job) and not proxied_services_of(job):
        return []
    new = _new_claims(reads, job)
    problems = proxies.problems(reads, job, may_read) + ingress.conflicts(reads, job, may_read)
    if new.static or new.proxied or new.ingress:
        check = _Check(reads, job, may_read)
        problems += check.static(new.static)
        problems += check.proxied(new.proxied)
        problems += check.ingress(new.ingress) if new.ingress else ()
    return list(dict.fromkeys(problems))


def enforced_conflicts(reads: Reads, job: Job) -> list[str]:
    """Return the conflicts that the state machine rejects at the current log format."""
    if reads.log_format() < CLAIMS_FORMAT:
        return proxies.problems(reads, job)
    return conflicts(reads, job)


def placement_conflict(reads: Reads, placements: Iterable[Allocation]) -> str:
    """Return why a plan cannot be applied, or "": it assigns a port that a proxy claimed while the plan was computed."""
    holders = [alloc for alloc in placements if holds_alone(alloc)]
    if not holders or reads.log_format() < CLAIMS_FORMAT:
        return ""
    jobs = reads.rows(schema.JOBS)
    for alloc in holders:
        for _, port, _, _ in ports_of(alloc):
            # An in-place update keeps the ports that it has.
            if jobs.count("claims", (PROXY_PORT, port)) and reads.alloc(alloc.id) is None:
                held = _claims(reads.job(alloc.namespace, alloc.job_id))
                if port not in held.static and all(
                    port != held_port for _, held_port in held.proxied
                ):
                    return f"port {port} is now a proxy port"
    return ""


def _claims(job: Job | None) -> _Claims:
    if job is None or job.stop:
        return _Claims([], [], ingress=frozenset())
    return _Claims(static_ports(job), proxy_ports(job), ingress=ingress_uses(job))


def _new_claims(reads: Reads, job: Job) -> _Claims:
    requested = _claims(job)
    held = _claims(reads.job(job.namespace, job.id))
    inherited = _claims(reads.job(job.namespace, job.parent_id) if job.parent_id else None).static
    return _Claims(
        [port for port in requested.static if port not in held.static and port not in inherited],
        [port for port in requested.proxied if port not in held.proxied],
        ingress=requested.ingress - held.ingress,
    )


class _Check:
    """Compares the new claims of one job with what is held."""

    def __init__(self, reads: Reads, job: Job, may_read: MayRead) -> None:
        self._reads = reads
        self._job = job
        self._may_read = may_read
        self._listening = _listeners_of_others(reads, job)
        self._ingress_used = self._listening | ingress_uses(job)

    def static(self, ports: list[int]) -> Iterator[str]:
        """Conflicts of new static ports, which are mapped for both TCP and UDP."""
        for holder in self._reads.other_claimants(self._job, keys(PROXY_PORT, ports)):
            for _, port in proxy_ports(holder):
                if port in ports:
                    yield (
                        f"static port {port} is a proxy port of {self._name(holder)}, which listens on every node: "
                        "choose another port"
                    )
        if ports and self._ingress_used:
            for port in self._ingress_ports(self._job, self._ingress_used):
                if port in ports:
                    yield f"static port {port} is used by the ingress for host names: choose another port, {_MOVE_INGRESS}"

    def proxied(self, wanted: list[tuple[str, int]]) -> Iterator[str]:
        """Conflicts of new proxy ports, other than with proxy ports."""
        if not wanted:
            return
        holders: dict[int, str] = {}
        for agent_port in _reported(self._reads.nodes()):
            if agent_port.address == BRIDGES:
                if not self._can_share(agent_port.port):
                    holders.setdefault(
                        agent_port.port, f"is used for {agent_port.description}, {_SHARE_DNS}"
                    )
            elif agent_port.use not in ON_DEMAND or (
                agent_port.use in self._ingress_used and ("tcp", agent_port.port) in wanted
            ):
                holders.setdefault(agent_port.port, f"is used for {agent_port.description}")
        ports = dict.fromkeys(port for _, port in wanted)
        for holder in self._reads.other_claimants(self._job, keys(STATIC_PORT, ports)):
            for port in _claims(holder).static:
                if port not in holders:
                    holders[port] = f"is a static port of {self._name(holder)}"
        for alloc, port in self._allocated():
            if port in ports:
                holders.setdefault(port, f"is used by {self._name_alloc(alloc)}")
        for port in ports:
            if port in holders:
                yield f"proxy port {port} {holders[port]}: choose another port"

    def _can_share(self, port: int) -> bool:
        """Whether the job publishes the port of cluster DNS, and every node keeps it off its bridges."""
        blocks = (service.proxy for service in proxied_services_of(self._job))
        return (
            self._reads.log_format() >= _SHARED_DNS_PORT_FORMAT
            and {proxy.publish for proxy in blocks if proxy and proxy.port == port} == {True}
            and all(
                SHARED_DNS_PORT in (node.attributes or {}).get(FEATURES_ATTRIBUTE, "").split(",")
                for node in self._reads.nodes()
            )
        )

    def ingress(self, uses: frozenset[str]) -> Iterator[str]:
        """Conflicts of a job's first host name, which makes every node listen on its ingress port."""
        ports = self._ingress_ports(None, uses)
        holders: dict[int, str] = {}
        claims = keys(PROXY_PORT, ports) + keys(STATIC_PORT, ports)
        for holder in (*self._reads.other_claimants(self._job, claims), self._job):
            held = _claims(holder)
            for port in ports:
                if ("tcp", port) in held.proxied:
                    holders.setdefault(port, f"a proxy port of {self._name(holder)}")
                elif port in held.static and port in self._ingress_ports(holder, uses):
                    holders.setdefault(port, f"a static port of {self._name(holder)}")
        # Only a listener that no other job needs yet can take a port from an allocation, so the scan is rare.
        for alloc, port in () if uses <= self._listening else self._allocated():
            node = self._reads.node(alloc.node_id) if port in ports else None
            if node is not None and port in _ingress_ports([node], uses):
                holders.setdefault(port, f"used by {self._name_alloc(alloc)}")
        for port, holder_name in holders.items():
            yield f"host_names need the ingress port {port}, which is {holder_name}: free that port, {_MOVE_INGRESS}"

    def _ingress_ports(self, job: Job | None, uses: frozenset[str]) -> list[int]:
        """The ingress ports of the nodes that a job may run on; None: of all nodes."""
        return _ingress_ports(
            (n for n in self._reads.nodes() if job is None or _may_run(job, n)), uses
        )

    def _allocated(self) -> Iterator[tuple[Allocation, int]]:
        """The ports of other jobs' allocations, until the node reports that they have exited."""
        job_key = (self._job.namespace, self._job.id)
        for alloc in values(self._reads.rows(schema.ALLOCS)):
            if (
                alloc.client_status not in CLIENT_TERMINAL
                and (alloc.namespace, alloc.job_id) != job_key
            ):
                yield from ((alloc, port) for _, port, _, _ in ports_of(alloc))

    def _name(self, holder: Job) -> str:
        return job_named(holder.namespace, holder.id, self._job.namespace, self._may_read)

    def _name_alloc(self, alloc: Allocation) -> str:
        job = job_named(alloc.namespace, alloc.job_id, self._job.namespace, self._may_read)
        return f"an allocation of {job}"


def _listeners_of_others(reads: Reads, job: Job) -> frozenset[str]:
    """The ingress listeners that other jobs need."""
    job_listeners = _claims(reads.job(job.namespace, job.id)).ingress
    rows = reads.rows(schema.JOBS)
    return frozenset(
        use
        for use in ON_DEMAND
        if rows.count("claims", (LISTENER, use)) > int(use in job_listeners)
    )


def _reported(nodes: Iterable[Node]) -> list[AgentPort]:
    """The agent ports of these nodes. The defaults stand in for older agents, and for nodes yet to join if there are none."""
    ports = {port: None for node in nodes for port in agent_ports(node) or DEFAULT_AGENT_PORTS}
    return list(ports or DEFAULT_AGENT_PORTS)


def _ingress_ports(nodes: Iterable[Node], uses: frozenset[str]) -> list[int]:
    return sorted({agent_port.port for agent_port in _reported(nodes) if agent_port.use in uses})


def _may_run(job: Job, node: Node) -> bool:
    return job.node_pool in ("all", node.node_pool) and any(
        fnmatchcase(node.datacenter, pattern) for pattern in job.datacenters or ["*"]
    )
