"""`cluster address HOST`: check a member's new address from the other hosts, and then switch to it."""

from __future__ import annotations

from nomadpy.api_client.errors import CliError
from nomadpy.cli.commands.cluster.remote.hosts import Connections, api, confirm, maintenance_lock
from nomadpy.cli.commands.cluster.remote.network_check import NetworkCheck
from nomadpy.cli.commands.cluster.remote.outside import report_shared_contexts
from nomadpy.cli.commands.cluster.remote.servers import step_down, unhealthy_servers
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.output import say
from nomadpy.provisioning import inventory


def change_host_address(call: Call) -> None:
    """Change the addresses of the named host."""
    client, check, options = api(call), NetworkCheck(call), call.options
    advertise = options.text("advertise")
    flags = [
        f"-{name}={options.text(name)}"
        for name in ("advertise", "public-address")
        if options.text(name)
    ]
    with maintenance_lock(call, client) as lock, Connections(call) as connections:
        members = inventory.members(client)
        (host,) = connections.open_all(call.operands, members)
        name, is_server, node_id = (
            host.agent["name"],
            bool(host.agent["server_id"]),
            host.agent["node_id"],
        )
        if not host.call("has_command", words=["cluster", "address"]):
            raise CliError(
                f"The version on {name} lacks this command. First run: nomadpy cluster upgrade {name}"
            )
        if (
            is_server
            and not options.on("ignore-checks")
            and (problem := unhealthy_servers(client, host.ids))
        ):
            raise CliError(
                f"Restarting {name} could cost quorum, because {problem}. To continue anyway, pass -ignore-checks."
            )
        if advertise:
            check.add(host, is_server=is_server, is_client=bool(node_id), advertise=advertise)
            check.add_cluster(connections, client, members)
        check.run()
        plan = [
            f"{host.destination} ({name})",
            f"  Restart its agent with {' '.join(flags)}",
            *check.plan(host),
        ]
        if not confirm(call, plan):
            return
        lock.confirm()
        step_down(client, host)
        check.move(client, host, flags)
        host.remember()
    if is_server:
        report_shared_contexts(client)
    if advertise and node_id:
        say(
            "Running tasks keep their host ports. To move a job's, run: nomadpy job restart -reschedule JOB"
        )
