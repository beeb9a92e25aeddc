"""Join hosts to a cluster, or give clients the server role."""

from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Any, NamedTuple

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.doctor.cluster import check_hosts
from nomadpy.provisioning import inventory
from nomadpy.provisioning.features import report_network
from nomadpy.provisioning.inventory import Member
from nomadpy.provisioning.maintenance import announced_restart
from nomadpy.provisioning.remote.facts import HostFacts
from nomadpy.provisioning.remote.hosts import Host
from nomadpy.provisioning.remote.network_check import NetworkCheck
from nomadpy.provisioning.remote.operation import ClusterOperation
from nomadpy.provisioning.remote.outside import report_shared_contexts, serves_sites
from nomadpy.provisioning.remote.servers import READY_S, tolerance_warning, wait_for_voters
from nomadpy.provisioning.remote.settings import HostSettings
from nomadpy.provisioning.remote.setup import (
    HostSetup,
    Joining,
    SetupOptions,
    describe_setups,
    join_hosts,
    load_bundle,
    must_compile_policies,
    plan_setup,
    prepare_hosts,
    with_addresses,
)
from nomadpy.provisioning.ssh import parse_destination


@dataclass(frozen=True, kw_only=True)
class AddOptions(SetupOptions):
    """destinations: as USER@HOST."""

    destinations: Sequence[str] = ()


class AddPlan(NamedTuple):
    """servers, live_servers: afterward. moves: see `NetworkCheck.plan_moves`. moves_tasks: one of those members runs tasks."""

    setups: list[HostSetup]
    servers: int
    live_servers: int
    warnings: Sequence[str] = ()
    moves: Sequence[str] = ()
    moves_tasks: bool = False

    def describe(self, *, is_brief: bool = False) -> list[str]:
        """Return the plan's lines. is_brief: see `describe_setups`."""
        lines = [*self.moves, *describe_setups(self.setups, is_brief=is_brief)]
        lines += [*self.warnings, *tolerance_warning(self.servers, self.live_servers)]
        if self.servers == 2:
            lines.append(
                "  Add a third server as well, or keep one server and add clients by leaving out -server"
            )
        return lines


def make_plan(
    options: SetupOptions, hosts: Sequence[HostFacts], members: Sequence[Member], version: str
) -> AddPlan:
    """Pure. Raises CliError for a host that cannot join."""
    settings, by_id = options.settings, {member.id: member for member in members}
    check_names(settings.node, hosts, members)
    server_roles = "server and client" if settings.client else "server"
    roles = server_roles if settings.server else "client"
    step = f"Join the cluster as a {roles}"
    setups, warnings = [], []
    for host in hosts:
        setup = plan_setup(options, host, version, step, roles, is_server=settings.server)
        node = by_id.get(host.agent.node_id)
        if settings.server and node and not host.agent.server_id:
            if node.version != version:
                raise CliError(
                    f"{node.name} runs {node.version}, and needs {version} to become a server. "
                    "Nothing was changed. First run: nomadpy cluster upgrade"
                )
            setup = setup._replace(gains_server=True)
        elif settings.client and host.agent.server_id in by_id and not host.agent.node_id:
            warnings.append(
                f"Warning: {host.agent.name} stays a server that runs no jobs. To change that, remove it and add it again"
            )
        setups.append(setup)
    servers = [member for member in members if member.is_server]
    added = sum(settings.server and host.agent.server_id not in by_id for host in hosts)
    return AddPlan(setups, len(servers) + added, sum(s.is_up for s in servers) + added, warnings)


class Addition:
    """Checks and joins connected hosts, for `Add` and for the operations that include it."""

    def __init__(
        self, operation: ClusterOperation[Any], options: SetupOptions, members: Sequence[Member]
    ) -> None:
        self._client, self._hosts = operation.client, operation.hosts
        self._options, self._members = options, members
        self._bundle = load_bundle(options.wheels, operation.progress)
        self._check = NetworkCheck(options, operation.progress)

    def plan(self, hosts: Sequence[Host]) -> AddPlan:
        """Return a plan without addresses. Pass it through `check` before `apply`."""
        version = self._bundle.version
        if others := {m.version for m in self._members if m.is_server and m.is_up} - {version}:
            self._client.warn(
                f"Warning: the servers run {', '.join(sorted(others))}, but new hosts get this CLI's version, "
                f"{version}. To run one version everywhere, use `nomadpy cluster upgrade`."
            )
        return make_plan(self._options, [host.facts for host in hosts], self._members, version)

    def check(self, plan: AddPlan) -> AddPlan:
        """Measure the network, and add the addresses to a plan."""
        check, settings = self._check, self._options.settings
        for setup in plan.setups:
            host = self._hosts.of(setup.host)
            if setup.gains_server or not setup.host.agent:
                check.add(
                    host,
                    is_server=settings.server,
                    is_client=settings.runs_jobs or setup.gains_server,
                    advertise=settings.advertise,
                )
            elif self._options.opens_firewall and any(m.id in host.ids for m in self._members):
                check.recheck(host)
        if check.has_hosts:
            check.add_cluster(self._hosts, self._client, self._members, self._bundle.version)
        check.run()
        return plan._replace(
            setups=with_addresses(plan.setups, check, self._hosts),
            moves=check.plan_moves(),
            moves_tasks=any(not peer.is_idle for peer in check.layout.moves),
        )

    def inherit(self, host: Host, text: str) -> None:
        """Give a host configuration that its other files override."""
        host.call("save_inherited", config_dir=self._check.config_dir(host), text=text)

    def apply(self, plan: AddPlan) -> None:
        """Install and join each host, and report the settings on which hosts then differ."""
        client, check, settings = self._client, self._check, self._options.settings
        servers = [setup.host for setup in plan.setups if setup.is_server]
        needs_policies = must_compile_policies(client, servers)
        hosts = prepare_hosts(self._hosts, plan.setups, self._bundle, needs_policies=needs_policies)
        for host in check.moving:
            check.move(client, host)
        role, joining = "server" if settings.server else "client", {}
        with ExitStack() as restarts:
            for setup, (host, environment) in zip(plan.setups, hosts.items(), strict=True):
                if setup.gains_server:
                    restarts.enter_context(
                        announced_restart(client, host.agent.name, READY_S, keeps_tasks=True)
                    )
                addresses = [] if setup.gains_server else check.configure(host)
                joining[host] = Joining(environment, role, [*addresses, *settings.flags])
            join_hosts(client, joining)
        finish_joining(client, list(hosts))
        check.repeat_warnings()


class Add(ClusterOperation[AddOptions]):
    """See `Operation`."""

    def plan(self) -> AddPlan:
        """Inspect the hosts, and check their network."""
        destinations = new_destinations(self.options.destinations, self.options.settings)
        self.client.get("/v1/cluster/join-tokens", doing="checking your permission to add hosts")
        members = inventory.members(self.client)
        hosts = self.hosts.open_new(destinations, members)
        self._addition = Addition(self, self.options, members)
        return self._addition.check(self._addition.plan(hosts))

    def apply(self, plan: AddPlan) -> list[Host]:
        """Join the hosts, and return them."""
        self._addition.apply(plan)
        if self.options.settings.runs_jobs and serves_sites(self.client):
            self.client.report(
                "To send visitors to the new hosts too, add them to your DNS records."
            )
        if self.options.settings.server:
            report_shared_contexts(self.client)
        return [self.hosts.of(setup.host) for setup in plan.setups]


def new_destinations(given: Sequence[str], settings: HostSettings) -> list[str]:
    """Return the distinct SSH destinations. Raises UsageError if they cannot share the settings."""
    destinations = list(dict.fromkeys(map(parse_destination, given)))
    for name in ("advertise", "public_address", "bind", "node"):
        if getattr(settings, name) and len(destinations) > 1:
            raise UsageError(
                f"-{name.replace('_', '-')} applies to one host. Add the hosts one at a time"
            )
    return destinations


def finish_joining(client: Client, hosts: Sequence[Host]) -> None:
    """Wait for new hosts to get their votes and tunnels, and report the settings on which hosts differ."""
    if servers := [host for host in hosts if host.agent.server_id]:
        wait_for_voters(client, servers)
        client.locate()  # The context must know the new servers before the first one fails.
    report_network(client, [member_id for host in hosts for member_id in host.ids], READY_S)
    for finding in check_hosts(lambda path: client.raw("GET", path)):
        if finding.is_problem:
            client.warn(f"Warning: {finding.message}. {finding.fix}")


def check_names(requested: str, hosts: Sequence[HostFacts], members: Sequence[Member]) -> None:
    """Reject duplicate names, which hosts that were cloned from one image often have."""
    taken = {member.name for member in members if member.is_up}
    for host in hosts:
        name = requested or host.hostname
        if name in taken and not host.agent:
            raise CliError(
                f'{host.destination} is named "{name}", like another host. '
                "Change its hostname, or add it separately with -node NAME."
            )
        taken.add(name)
