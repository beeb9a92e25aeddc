"""Check a member's new address from the other hosts, and then switch to it."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from nomadpy.api_client.errors import CliError
from nomadpy.config.addresses import split_host_port
from nomadpy.models.cluster.operator import ServerHealth
from nomadpy.provisioning import inventory
from nomadpy.provisioning.remote.facts import HostFacts
from nomadpy.provisioning.remote.former_addresses import close_firewalls
from nomadpy.provisioning.remote.network_check import CheckOptions, NetworkCheck
from nomadpy.provisioning.remote.operation import ClusterOperation
from nomadpy.provisioning.remote.outside import report_shared_contexts
from nomadpy.provisioning.remote.quorum import expected_servers, missing_servers
from nomadpy.provisioning.remote.servers import step_down
from nomadpy.provisioning.remote.settings import HostSettings


@dataclass(frozen=True, kw_only=True)
class AddressOptions(CheckOptions):
    """host: a node name or USER@HOST. `settings` has its new addresses."""

    host: str


class AddressPlan(NamedTuple):
    """flags: for `cluster address` on the host. addresses: see `NetworkCheck.plan`."""

    host: HostFacts
    flags: list[str]
    addresses: Sequence[str] = ()

    def describe(self) -> list[str]:
        """Return the plan's lines."""
        title = f"{self.host.destination} ({self.host.agent.name})"
        return [title, f"  Restart its agent with {' '.join(self.flags)}", *self.addresses]


def make_plan(
    options: AddressOptions, host: HostFacts, servers: Sequence[ServerHealth]
) -> AddressPlan:
    """Pure. Raises CliError if the restart could cost quorum."""
    unhealthy = missing_servers(host, servers)
    if unhealthy and host.agent.server_id and not options.ignores_checks:
        raise CliError(
            f"Restarting {host.agent.name} could cost quorum, because these servers are not healthy: "
            f"{', '.join(unhealthy)}. To continue anyway, pass -ignore-checks."
        )
    new = HostSettings(
        advertise=options.settings.advertise, public_address=options.settings.public_address
    )
    return AddressPlan(host, new.flags)


class AddressChange(ClusterOperation[AddressOptions]):
    """See `Operation`."""

    def plan(self) -> AddressPlan:
        """Take the lock, and check the new address."""
        self.take_lock()
        client, options, members = self.client, self.options, inventory.members(self.client)
        (host,) = self.hosts.open_all([options.host], members)
        agent = host.agent
        plan = make_plan(
            options, host.facts, [] if options.ignores_checks else expected_servers(client)
        )
        check = self._check = NetworkCheck(options, self.progress)
        if advertise := options.settings.advertise:
            check.add(
                host,
                is_server=bool(agent.server_id),
                is_client=bool(agent.node_id),
                advertise=advertise,
            )
            check.add_cluster(self.hosts, client, members)
        check.run()
        return plan._replace(addresses=check.plan(host))

    def apply(self, plan: AddressPlan) -> None:
        """Restart the agent, and wait until the cluster has its new address."""
        host = self.hosts.of(plan.host)
        self.lock.confirm()
        former_address = split_host_port(host.agent.advertised)[0]
        step_down(self.client, host)
        self._check.move(self.client, host, plan.flags)
        host.remember()
        close_firewalls(self.client, self.hosts, [former_address], self.progress)
        if host.agent.server_id:
            report_shared_contexts(self.client)
        if self.options.settings.advertise and host.agent.node_id:
            self.progress.report(
                "Running tasks keep their host ports. To move a job's, run: nomadpy job restart -reschedule JOB"
            )
