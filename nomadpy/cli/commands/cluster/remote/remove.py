"""`cluster remove`: take a host out of the cluster without losing quorum or data."""

from __future__ import annotations

from collections.abc import Sequence

from nomadpy.api_client import contexts
from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.volume_replicas import wait_for_replicas_to_leave
from nomadpy.cli.commands.cluster.remote.hosts import (
    Connections,
    Host,
    Json,
    api,
    confirm,
    lasting_problem,
    maintenance_lock,
)
from nomadpy.cli.commands.cluster.remote.outside import report_shared_contexts, serves_sites
from nomadpy.cli.commands.cluster.remote.servers import server_health, step_down
from nomadpy.cli.commands.cluster.remote.setup import routed_to
from nomadpy.cli.commands.node.commands import drain
from nomadpy.cli.commands.node.drain_volumes import move_volumes
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.flags import Options
from nomadpy.cli.core.output import say, warn
from nomadpy.models.statuses import CLIENT_TERMINAL
from nomadpy.provisioning import inventory
from nomadpy.provisioning.inventory import Login, Member

_STOP_S = 300


def remove_host(call: Call) -> None:
    """Remove a host. Each step checks what is left to do, so the command can be rerun."""
    client = api(call)
    members = inventory.members(client)
    revocations = client.get("/v1/cluster/revocations", doing="listing revocations")
    with Connections(call) as connections:
        former = _former_login(call.operand(), members, revocations)
        host = (
            connections.open(former) if former else _connect(connections, call.operand(), members)
        )
        if former and not host.agent:
            say(f"{call.operand()} was already removed.")
            return
        roles = [member for member in members if member.id in host.ids]
        if former and roles and any(row["Name"] == call.operand() for row in revocations):
            raise CliError(
                f"{call.operand()} was already removed, and {host.destination} is now {host.agent['name']}. Nothing was changed."
            )
        is_revoked = any(revocation["ID"] in host.ids for revocation in revocations)
        if not (roles or is_revoked or host.facts["is_partly_removed"]):
            raise CliError(
                f"{host.destination} does not run an agent of this cluster as nomadpy.service. Nothing was changed."
            )
        node_id = next((member.id for member in roles if not member.is_server), "")
        departure = _departure_plan(call, client, host, roles)
        plan = list(departure)
        successor = _successor(client, connections, host, members) if roles else None
        if successor:
            plan.insert(
                0, f'Point the context "{client.settings.context}" at {successor.destination}'
            )
        plan += [
            *(["Revoke its certificate permanently"] if roles else []),
            f"Uninstall nomadpy, keeping the configuration, {host.agent['data_dir']} and distribution packages",
        ]
        if not _confirm(call, host, plan):
            return
        host.remember()  # Once it is revoked, the cluster no longer has its address.
        if successor:
            move_context(client.settings.context, successor)
            client = api(Call(call.options, []))
            say(f'The context "{client.settings.context}" now points at {successor.destination}.')
        if roles:
            # Lock after the context has moved, because the departing server cannot release the lock.
            with maintenance_lock(call, client) as lock:
                if (current := _departure_plan(call, client, host, roles)) != departure:
                    say("The cluster has changed since this plan was made.")
                    _confirm(call, host, current)
                if node_id:
                    _evacuate(call, client, node_id)
                lock.confirm()
                _revoke(client, host, roles)
        try:
            host.call("uninstall", agent=host.agent)
        except CliError as error:
            raise CliError(
                f"{error}\nThe host has left the cluster. To finish, run: nomadpy cluster remove {host.destination}"
            ) from error
    say(f"Removed {host.agent['name']}. Its data is still in {host.agent['data_dir']}.")
    if any(member.is_server for member in roles):
        report_shared_contexts(client)


def _confirm(call: Call, host: Host, steps: Sequence[str]) -> bool:
    title = f"{host.destination} ({host.agent['name']})"
    plan = [title, *(f"  {step}" for step in steps)]
    return confirm(call, plan, required=True, if_canceled="The host was not removed")


def _former_login(
    name: str, members: Sequence[Member], revocations: Sequence[Json]
) -> Login | None:
    """If a name, address or destination refers to a revoked host and to no member, return its saved login."""

    def matches(host_name: str, login: Login | None) -> bool:
        destination = login.destination.removeprefix("ssh://") if login else host_name
        return name in (host_name, destination, destination.rpartition("@")[2])

    if any(name == m.address or matches(m.name, inventory.saved_login(m.id)) for m in members):
        return None
    for revocation in sorted(revocations, key=lambda row: -row["CreateIndex"]):
        if (login := inventory.saved_login(revocation["ID"])) and matches(
            revocation["Name"], login
        ):
            return login
    return None


def _connect(connections: Connections, name: str, members: Sequence[Member]) -> Host:
    try:
        return connections.open_named(name, members)
    except CliError as error:
        if error.away:
            raise CliError(
                f"{error}\nIf the host is gone, use `nomadpy cluster replace`, or `nomadpy node revoke` if it needs no successor."
            ) from error
        raise


def _departure_plan(call: Call, client: Client, host: Host, roles: Sequence[Member]) -> list[str]:
    """Return the steps that depend on the other hosts. Raises CliError if quorum or data would be lost."""
    server_steps = _server_plan(client, host) if any(m.is_server for m in roles) else []
    node = next((member for member in roles if not member.is_server), None)
    if node is None:
        return server_steps
    node_steps = _node_plan(client, node.id, leave_volumes=call.options.on("leave-volumes"))
    return [*node_steps, *_dns_warning(client), *server_steps]


def _server_plan(client: Client, host: Host) -> list[str]:
    voters = [s for s in server_health(client) if s["Voter"] and s["ID"] not in host.ids]
    healthy, quorum = sum(server["Healthy"] for server in voters), len(voters) // 2 + 1
    if healthy < quorum:
        reason = (
            f"only {healthy} of the other {len(voters)} voters are healthy"
            if voters
            else "it is the only voter"
        )
        raise CliError(
            f"Removing {host.agent['name']} would leave the cluster without a quorum: {reason}. The host was not removed.\n"
            "Start the other servers, or add one with `nomadpy cluster add -server`."
        )
    return [
        f"Remove it from Raft. Server failures that the cluster then tolerates: {healthy - quorum}"
    ]


def _node_plan(client: Client, node_id: str, *, leave_volumes: bool) -> list[str]:
    nodes = {node["ID"]: node for node in client.get("/v1/nodes", doing="listing nodes")}
    if (node := nodes.pop(node_id, None)) is None:
        raise CliError("The host's node has just left the cluster. To finish, rerun this command.")
    has_target = any(
        other["Status"] == "ready" and other["SchedulingEligibility"] == "eligible"
        for other in nodes.values()
    )
    steps = [
        "Drain it" if has_target else "Drain it. No other client is eligible, so its jobs will stop"
    ]
    dynamic = _volumes(client, node_id)
    # Read-only volumes, such as a CA bundle, hold nothing that a task wrote.
    static = ", ".join(
        f"{name} ({volume['Path']})"
        for name, volume in (node["HostVolumes"] or {}).items()
        if not (volume["ID"] or volume["ReadOnly"])
    )
    if not (dynamic or static):
        return steps
    if leave_volumes:
        return [f"Leave these volumes behind: {', '.join(filter(None, (dynamic, static)))}", *steps]
    if static:
        raise _stranded(static, "Static host volumes cannot be moved, so copy their data yourself.")
    if not has_target or node["Status"] != "ready":
        raise _stranded(
            dynamic, "To move them, its agent must be running, and another client must be eligible."
        )
    return [f"Move its volumes to other nodes: {dynamic}", *steps]


def _dns_warning(client: Client) -> list[str]:
    """DNS keeps sending visitors to a host that has left."""
    if not serves_sites(client):
        return []
    return [
        "Warning: It stops serving your sites. Remove its address from your DNS records or load balancer first"
    ]


def _stranded(volumes: str, reason: str) -> CliError:
    return CliError(
        f"The host was not removed, because that would strand these volumes: {volumes}.\n"
        f"{reason} To leave them on its disk, pass -leave-volumes."
    )


def _volumes(client: Client, node_id: str) -> str:
    query = {"type": "host", "namespace": "*", "node_id": node_id}
    volumes = client.get("/v1/volumes", query, doing="listing volumes") or []
    return ", ".join(f"{volume['Namespace']}/{volume['Name']}" for volume in volumes)


def _successor(
    client: Client, connections: Connections, host: Host, members: Sequence[Member]
) -> Host | None:
    """If the API address leads to the host that is leaving, return a server to use instead."""
    try:
        if client.get("/v1/agent/self")["config"]["NodeName"] != host.agent["name"]:
            return None
    except CliError as error:
        # A context whose own server is down may be relying on this host.
        if not (error.away and client.failover):
            raise
    if not client.settings.context:
        raise CliError(
            f"{client.settings.address} is the host to remove. Set -address or NOMAD_ADDR to another server."
        )
    others = (m for m in members if m.is_server and m.is_up and m.id not in host.ids)
    return connections.open_member(next(others))


def move_context(name: str, successor: Host) -> None:
    """Point a context at another server."""
    context = contexts.get_context(name)
    context = routed_to(context, successor, tunnel=bool(context.ssh))
    Client(context.settings(), answer_s=60).get("/v1/status/leader")
    contexts.save_context(context)
    Client(context.settings()).locate()


def _evacuate(call: Call, client: Client, node_id: str) -> None:
    def remaining() -> str:
        allocs = client.get(f"/v1/node/{node_id}/allocations", doing="querying allocations")
        return ", ".join(
            f"{a['Name']} is running" for a in allocs if a["ClientStatus"] not in CLIENT_TERMINAL
        )

    def check_volumes(reason: str) -> None:
        if must_move and (volumes := _volumes(client, node_id)):
            raise _stranded(volumes, reason)

    if must_move := not call.options.on("leave-volumes"):
        move_volumes(client, node_id)
    check_volumes("The volumes of system jobs are not moved.")
    status = drain.function(Call(Options(call.options.given | {"enable": True}), [node_id]))
    if problem := "it was canceled" if status else lasting_problem(remaining, _STOP_S):
        raise CliError(
            f"The host was not removed, because its drain did not finish: {problem}.\n"
            f"Rerun this command, or keep the host with: nomadpy node drain -disable {node_id}"
        )
    check_volumes("They were created during the drain. Rerun this command to move them.")
    if must_move:
        wait_for_replicas_to_leave(client, node_id)


def _revoke(client: Client, host: Host, roles: Sequence[Member]) -> None:
    step_down(client, host)
    # This covers both roles. The leader checks the quorum again, and removes a server from Raft first.
    client.put("/v1/cluster/revoke", {"Node": roles[0].id}, doing="revoking the host")
    host.report("Left the cluster")
    if roles[0].is_server:
        warn(
            "Warning: a server's disk holds the cluster's tokens and keys. Protect it accordingly."
        )
