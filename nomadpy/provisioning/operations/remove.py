"""Take a host out of the cluster without losing quorum or data."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from nomadpy.api_client import contexts
from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.logins import Login, saved_login
from nomadpy.api_client.monitoring.volume_operations import move_volumes
from nomadpy.api_client.routes.nodes import list_nodes, node_allocations, read_node
from nomadpy.api_client.routes.volumes import list_volumes
from nomadpy.api_client.volume_replicas import wait_for_replicas_to_leave
from nomadpy.config.addresses import split_host_port
from nomadpy.models.allocations.handover import has_container_data, is_permanent_service
from nomadpy.models.allocations.terminal_status import terminal
from nomadpy.models.cluster.operator import ServerHealth
from nomadpy.models.cluster.trust import RevocationStub
from nomadpy.models.nodes.node import NodeListStub
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.provisioning import inventory, maintenance
from nomadpy.provisioning.inventory import Member
from nomadpy.provisioning.remote.facts import HostFacts
from nomadpy.provisioning.remote.former_addresses import close_firewalls
from nomadpy.provisioning.remote.hosts import Connections, Host
from nomadpy.provisioning.remote.operation import (
    ClusterOperation,
    HostOptions,
    indented,
    lasting_problem,
)
from nomadpy.provisioning.remote.outside import report_shared_contexts, serves_sites
from nomadpy.provisioning.remote.quorum import expected_servers, missing_servers
from nomadpy.provisioning.remote.saved_contexts import move_context
from nomadpy.provisioning.remote.servers import (
    step_down,
    tolerance_warning,
    tolerated_failures,
)
from nomadpy.runtime.printable import one_line
from nomadpy.runtime.units import SECOND

_DRAIN_S = 3600
_STOP_S = 300
_LAST_SERVER = """To keep the cluster, first add a server with `nomadpy cluster add -server`. To shut it down:
  1. Run `nomadpy down` for each stack, and save its data with `nomadpy stack export STACK DIRECTORY`.
  2. Remove any other hosts with `nomadpy cluster remove`.
  3. On this host, run `systemctl disable --now nomadpy`, then `nomadpy node cleanup`.
  4. Delete the files that are listed under "Uninstall" in docs/reference/installation.md."""


@dataclass(frozen=True, kw_only=True)
class RemoveOptions(HostOptions):
    """host: a node name or USER@HOST. leaves_volumes: on its disk, where jobs can no longer use them."""

    host: str
    leaves_volumes: bool = False


class Surroundings(NamedTuple):
    """The rest of the cluster. volumes: the host's dynamic ones, as NAMESPACE/NAME."""

    servers: Sequence[ServerHealth] = ()
    nodes: Sequence[NodeListStub] = ()
    volumes: Sequence[str] = ()
    has_sites: bool = False
    containers: Sequence[str] = ()
    """The host's allocations that have data outside their volumes, as NAMESPACE/NAME."""


class RemovePlan(NamedTuple):
    """roles: none if it is already revoked. voters: how many remain, and how many of those are healthy, if it is a server.

    has_target: another client can take its work. successor: the server that the context moves to.
    """

    host: HostFacts
    roles: Sequence[Member]
    voters: tuple[int, int] | None = None
    has_target: bool = False
    has_sites: bool = False
    moved: Sequence[str] = ()
    left: Sequence[str] = ()
    context: str = ""
    successor: HostFacts | None = None

    @property
    def node_id(self) -> str:
        """The node to drain, or ""."""
        return next((member.id for member in self.roles if not member.is_server), "")

    def describe(self) -> list[str]:
        """Return the plan's lines."""
        agent, steps = self.host.agent, []
        if self.successor:
            steps.append(f'Point the context "{self.context}" at {self.successor.destination}')
        if self.left:
            steps.append(f"Leave these volumes behind: {', '.join(self.left)}")
        if self.moved:
            steps.append(f"Move its volumes to other nodes: {', '.join(self.moved)}")
        if self.node_id:
            steps.append(
                "Drain it"
                if self.has_target
                else "Drain it. No other client is eligible, so its jobs will stop"
            )
        if self.has_sites:
            steps.append(
                "Warning: It stops serving your sites. Remove its address from your DNS records or load balancer first"
            )
        if self.voters:
            steps.append(
                f"Remove it from Raft. Server failures that the cluster then tolerates: {tolerated_failures(*self.voters)}"
            )
            steps += tolerance_warning(*self.voters)
        if self.roles:
            steps.append("Revoke its certificate permanently")
        steps.append(
            f"Uninstall nomadpy, keeping the configuration, {agent.data_dir} and distribution packages"
        )
        return indented(f"{self.host.destination} ({agent.name})", steps)


def make_plan(
    options: RemoveOptions, host: HostFacts, roles: Sequence[Member], cluster: Surroundings
) -> RemovePlan:
    """Pure. Raises CliError if quorum or data would be lost."""
    is_server = any(member.is_server for member in roles)
    plan = RemovePlan(host, roles, _remaining_voters(host, cluster.servers) if is_server else None)
    if not plan.node_id:
        return plan
    others = {node.id: node for node in cluster.nodes}
    if (node := others.pop(plan.node_id, None)) is None:
        raise CliError("The host's node has just left the cluster. To finish, rerun this command.")
    has_target = any(
        (n.status, n.scheduling_eligibility) == ("ready", "eligible") for n in others.values()
    )
    plan = plan._replace(has_target=has_target, has_sites=cluster.has_sites)
    # Read-only volumes, such as a CA bundle, hold nothing that a task wrote.
    static = [
        f"{name} ({volume.path})"
        for name, volume in (node.host_volumes or {}).items()
        if not (volume.id or volume.read_only)
    ]
    if options.leaves_volumes:
        containers = [f"the data in {name}" for name in cluster.containers]
        return plan._replace(left=[*cluster.volumes, *static, *containers])
    if cluster.containers:
        raise CliError(
            "The host was not removed, because these allocations have data outside their volumes, and would "
            f"start without it on another host: {', '.join(cluster.containers)}.\n"
            "`nomadpy stack services` names the volumes to add. To give up that data, pass -leave-volumes."
        )
    if static:
        raise _stranded(static, "Static host volumes cannot be moved, so copy their data yourself.")
    if cluster.volumes and not (has_target and node.status == "ready"):
        raise _stranded(
            cluster.volumes,
            "To move them, its agent must be running, and another client must be eligible.",
        )
    return plan._replace(moved=cluster.volumes)


def _remaining_voters(host: HostFacts, servers: Sequence[ServerHealth]) -> tuple[int, int]:
    health = [server.healthy for server in servers if server.voter and server.id not in host.ids]
    voters, healthy = len(health), sum(health)
    if tolerated_failures(voters, healthy) < 0:
        reason = (
            f"only {healthy} of the other {voters} voters are healthy (down: {', '.join(missing_servers(host, servers))})"
            if voters
            else "it is the only voter"
        )
        advice = "Start the other servers, or add one with `nomadpy cluster add -server`."
        if not voters:
            advice = _LAST_SERVER
        raise CliError(
            f"Removing {host.agent.name} would leave the cluster without a quorum: {reason}. The host was not removed.\n{advice}"
        )
    return voters, healthy


class Remove(ClusterOperation[RemoveOptions]):
    """See `Operation`."""

    def plan(self) -> RemovePlan | None:
        """Inspect the host. Returns None if it was already removed."""
        client, name = self.client, self.options.host
        members, revocations = inventory.members(client), inventory.revocations(client)
        former = _former_login(name, members, revocations)
        host = self.hosts.open(former) if former else _connect(self.hosts, name, members)
        if former and not host.agent:
            return None
        roles = [member for member in members if member.id in host.ids]
        if former and roles and any(row.name == name for row in revocations):
            raise CliError(
                f"{name} was already removed, and {host.destination} is now {host.agent.name}. Nothing was changed."
            )
        is_revoked = any(revocation.id in host.ids for revocation in revocations)
        if not (roles or is_revoked or host.facts.is_partly_removed):
            raise CliError(
                f"{host.destination} does not run an agent of this cluster as nomadpy.service. Nothing was changed."
            )
        plan = self._departure(host.facts, roles)
        if roles and (successor := _successor(client, self.hosts, host, members)):
            return plan._replace(context=client.settings.context, successor=successor.facts)
        return plan

    def apply(self, plan: RemovePlan) -> None:
        """Drain, revoke and uninstall the host."""
        host, report = self.hosts.of(plan.host), self.progress.report
        host.remember()  # Once it is revoked, the cluster no longer has its address.
        if plan.successor:
            move_context(plan.context, self.hosts.of(plan.successor))
            moved = contexts.get_context(plan.context).settings()
            route = {
                name: getattr(moved, name)
                for name in ("address", "server_name", "ssh", "ssh_options")
            }
            self.client = self.connect(self.client.settings._replace(**route))
            report(f'The context "{plan.context}" now points at {plan.successor.destination}.')
        if plan.roles:
            # Lock after the context has moved, because the departing server cannot release the lock.
            self.take_lock()
            current = self._departure(plan.host, plan.roles)
            if current != plan._replace(context="", successor=None):
                report(
                    "\n  ".join(
                        ["The cluster has changed since this plan was made.", *current.describe()]
                    )
                )
                if not self.progress.approves("Continue?"):
                    raise CliError("Canceled. The host was not removed.")
            if plan.node_id:
                self._evacuate(host, plan.node_id)
            self.lock.confirm()
            _revoke(self.client, host, plan.roles)
        address = split_host_port(host.agent.advertised)[0]
        close_firewalls(self.client, self.hosts, [address] if address else [], self.progress)
        try:
            host.call("uninstall", agent=host.agent)
        except CliError as error:
            raise CliError(
                f"{error}\nThe host has left the cluster. To finish, run: nomadpy cluster remove {host.destination}"
            ) from error
        report(f"Removed {host.agent.name}. Its data is still in {host.agent.data_dir}.")
        if plan.voters:
            report_shared_contexts(self.client, has_lost_server=True)

    def _departure(self, host: HostFacts, roles: Sequence[Member]) -> RemovePlan:
        client, node_id = self.client, host.agent.node_id
        volumes = _volumes(client, node_id) if node_id else []
        nodes = list_nodes(client)
        # An interrupted removal may have purged the node already.
        is_registered = any(node.id == node_id for node in nodes)
        containers = _containers_with_data(client, node_id) if is_registered else []
        cluster = Surroundings(
            expected_servers(client), nodes, volumes, serves_sites(client), containers
        )
        return make_plan(self.options, host, roles, cluster)

    def _evacuate(self, host: Host, node_id: str) -> None:
        client, must_move, reported = self.client, not self.options.leaves_volumes, {""}

        def draining() -> str:
            if read_node(client, node_id).drain_strategy is None:
                return ""
            if (waiting := one_line(maintenance.drain_problem(client, node_id))) not in reported:
                reported.add(waiting)
                host.report(f"Waiting: {waiting}")
            return waiting

        def remaining() -> str:
            allocs = node_allocations(client, node_id)
            return ", ".join(
                f"{a.name} is running" for a in allocs if a.client_status not in CLIENT_TERMINAL
            )

        def check_volumes(reason: str) -> None:
            if must_move and (volumes := _volumes(client, node_id)):
                raise _stranded(volumes, reason)

        if must_move:
            move_volumes(client, node_id)
        check_volumes("The volumes of system jobs are not moved.")
        keep = f"nomadpy node drain -disable {node_id}"
        host.report(f"Draining. To keep the host after all, interrupt this and run: {keep}")
        request = {"DrainSpec": {"Deadline": _DRAIN_S * SECOND}}
        client.put(f"/v1/node/{node_id}/drain", request, doing="draining the node")
        problem = lasting_problem(draining, _DRAIN_S + _STOP_S)
        if (
            problem := problem
            or maintenance.drain_problem(client, node_id)
            or lasting_problem(remaining, _STOP_S)
        ):
            raise CliError(
                f"The host was not removed, because its drain did not finish: {problem}.\n"
                f"Rerun this command, or keep the host with: {keep}"
            )
        check_volumes("They were created during the drain. Rerun this command to move them.")
        if must_move:
            wait_for_replicas_to_leave(client, node_id)


def _former_login(
    name: str, members: Sequence[Member], revocations: Sequence[RevocationStub]
) -> Login | None:
    """If a name, address or destination refers to a revoked host and to no member, return its saved login."""

    def matches(host_name: str, login: Login | None) -> bool:
        destination = login.destination.removeprefix("ssh://") if login else host_name
        return name in (host_name, destination, destination.rpartition("@")[2])

    if any(name == m.address or matches(m.name, saved_login(m.id)) for m in members):
        return None
    for revocation in sorted(revocations, key=lambda row: -row.create_index):
        if (login := saved_login(revocation.id)) and matches(revocation.name, login):
            return login
    return None


def _connect(connections: Connections, name: str, members: Sequence[Member]) -> Host:
    try:
        return connections.open_named(name, members)
    except CliError as error:
        if error.unreachable:
            raise CliError(
                f"{error}\nIf the host is gone, use `nomadpy cluster replace`, or `nomadpy node revoke` if it needs no successor."
            ) from error
        raise


def _stranded(volumes: Sequence[str], reason: str) -> CliError:
    return CliError(
        f"The host was not removed, because that would strand these volumes: {', '.join(volumes)}.\n"
        f"{reason} To leave them on its disk, pass -leave-volumes."
    )


def _volumes(client: Client, node_id: str) -> list[str]:
    return [f"{volume.namespace}/{volume.name}" for volume in list_volumes(client, "*", node_id)]


def _containers_with_data(client: Client, node_id: str) -> list[str]:
    return sorted(
        f"{alloc.namespace}/{alloc.name}"
        for alloc in node_allocations(client, node_id)
        if not terminal(alloc) and has_container_data(alloc) and is_permanent_service(alloc)
    )


def _successor(
    client: Client, connections: Connections, host: Host, members: Sequence[Member]
) -> Host | None:
    """If the API address leads to the host that is leaving, return a server to use instead."""
    try:
        if client.get("/v1/agent/self")["config"]["NodeName"] != host.agent.name:
            return None
    except CliError as error:
        # A context whose own server is down may be relying on this host.
        if not (error.unreachable and client.failover):
            raise
    if not client.settings.context:
        raise CliError(
            f"{client.settings.address} is the host to remove. Set -address or NOMAD_ADDR to another server."
        )
    others = (m for m in members if m.is_server and m.is_up and m.id not in host.ids)
    return connections.open_member(next(others))


def _revoke(client: Client, host: Host, roles: Sequence[Member]) -> None:
    step_down(client, host)
    # This covers both roles. The leader checks the quorum again, and removes a server from Raft first.
    client.put("/v1/cluster/revoke", {"Node": roles[0].id}, doing="revoking the host")
    host.report("Left the cluster")
    if roles[0].is_server:
        client.warn(
            "Warning: a server's disk holds the cluster's tokens and keys. Protect it accordingly."
        )
