"""Close the members' firewalls to addresses that have left the cluster. A provider soon gives them to someone else."""

from collections.abc import Collection

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.doctor.firewall_commands import PortRange
from nomadpy.provisioning import inventory
from nomadpy.provisioning.network.facts import UNAUTHENTICATED
from nomadpy.provisioning.progress import Progress
from nomadpy.provisioning.remote.hosts import Connections, Host, in_parallel

MAX_HOSTS = 64


def close_firewalls(
    client: Client, connections: Connections, addresses: Collection[str], progress: Progress
) -> None:
    """Remove the rules that setup added for these addresses, unless a member still has one. A failure is only a warning."""
    try:
        members = inventory.members(client)
        former = set(addresses) - {member.address for member in members if member.is_up}
        clients = [member for member in members if not member.is_server]
        if not former or not clients:
            return
        hosts = connections.open_saved([member for member in clients if member.is_up], MAX_HOSTS)
        removed = in_parallel(lambda host: _remove_rules(host, former), hosts)
    except CliError as error:
        progress.warn(f"Warning: {error}\n{_advice('the other hosts', addresses)}")
        return
    reached = {member_id for host in hosts for member_id in host.ids}
    missed = [m.name for m in clients if m.id not in reached and m.address not in former]
    if missed and (any(removed) or not hosts):
        progress.warn(f"Warning: {_advice(', '.join(missed), former)}")


def _remove_rules(host: Host, addresses: Collection[str]) -> bool:
    """Return whether the host had any."""
    sources, commands = set(), []
    for protocol, first, last, source, removal in host.call("firewall_rules"):
        if source in addresses and PortRange(protocol, first, last) in UNAUTHENTICATED:
            sources.add(source)
            commands += removal
    if commands:
        host.call("change_firewall", commands=commands)
        host.report(f"Removed the firewall rules for {', '.join(sorted(sources))}")
    return bool(commands)


def _advice(where: str, addresses: Collection[str]) -> str:
    return f"Remove any firewall rules on {where} that allow traffic from {', '.join(sorted(addresses))}."
