"""Run the checks that come before a plan, report their results, and apply the addresses that they chose."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from msgspec.structs import replace

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.views import view
from nomadpy.config.addresses import is_any, split_host_port
from nomadpy.doctor.findings import Finding
from nomadpy.models.network.overlay import ClusterNetwork
from nomadpy.provisioning import inventory
from nomadpy.provisioning.inventory import Member
from nomadpy.provisioning.network.facts import (
    API,
    RPC,
    Paths,
    Peer,
    choose_ip_version,
    tcp,
    version_of,
)
from nomadpy.provisioning.network.layout import Layout
from nomadpy.provisioning.network.measure import SAMPLE, measure, survey
from nomadpy.provisioning.network.problems import find_problems
from nomadpy.provisioning.progress import Progress
from nomadpy.provisioning.remote.hosts import Connections, Host, in_parallel
from nomadpy.provisioning.remote.operation import HostOptions, lasting_problem
from nomadpy.provisioning.remote.quorum import quorum_problem
from nomadpy.provisioning.remote.settings import HostSettings
from nomadpy.runtime.printable import in_sentence

_MOVE_S = 120


@dataclass(frozen=True, kw_only=True)
class CheckOptions(HostOptions):
    """ignores_checks: continue after a failed check. opens_firewall: whether to add missing rules, or None to offer that.

    plans_firewall: this is the dry run of a command that would add them.
    """

    settings: HostSettings = field(default_factory=HostSettings)
    ignores_checks: bool = False
    opens_firewall: bool | None = None
    plans_firewall: bool = False


def _measured(peers: Sequence[Peer], sessions: dict[Peer, Host], progress: Progress) -> Paths:
    """A host that cannot run the probes, such as a container without raw sockets, can still run an agent."""
    try:
        return measure(peers, sessions)
    except CliError as error:
        if error.unreachable:
            raise
        progress.warn(
            f"Warning: the network was not checked, so hosts use their default addresses. {error}"
        )
        return measure(peers, {})


def _is_measurable(peer: Peer) -> bool:
    return bool(peer.own_addresses) and not peer.survey.is_custom


class NetworkCheck:
    """Add the hosts, and then call `run`. Other methods ignore a host that was not added."""

    layout: Layout

    def __init__(
        self, options: CheckOptions, progress: Progress, restored: ClusterNetwork | None = None
    ) -> None:
        self._options, self._settings, self._progress = options, options.settings, progress
        self._peers: dict[Host, Peer] = {}
        self._without_login: list[Peer] = []
        self._network, self._is_restore = restored or ClusterNetwork(enabled=True), bool(restored)
        self._problems: list[Finding] = []
        self._has_planned_rules = False
        self._public = options.settings.public_address

    def add(self, host: Host, *, is_server: bool, is_client: bool, advertise: str = "") -> Peer:
        """Add a host that is joining, or a connected member."""
        bind = "" if host.agent else self._settings.bind
        peer = self._peers[host] = Peer(
            name=host.agent.name or host.destination,
            is_server=is_server,
            is_client=is_client,
            requested=advertise or ("" if is_any(bind) else bind),
        )
        if host.agent:
            peer.current, port = split_host_port(host.agent.advertised)
            peer.api = tcp(port)
            if is_server and host.ids and not host.agent.server_id:
                peer.gains_server, peer.requested = True, peer.current
        return peer

    def recheck(self, host: Host) -> None:
        """Add a connected member whose connections are to be tested again at its current address."""
        agent = host.agent
        peer = self.add(host, is_server=bool(agent.server_id), is_client=bool(agent.node_id))
        peer.requested, peer.is_rechecked = peer.current, True

    def add_cluster(
        self, connections: Connections, client: Client, members: Sequence[Member], version: str = ""
    ) -> None:
        """Add the servers and a sample of the clients. A cluster's only host may move if it runs `version`."""
        status = client.get("/v1/network/status", doing="querying the cluster network")
        self._network = view(ClusterNetwork, status["Config"])
        servers = {row["ID"]: row["Address"] for row in inventory.cluster_status(client)["Servers"]}
        live = [member for member in members if member.is_up]
        known = {member_id for host in self._peers for member_id in host.ids}
        for host in connections.open_saved([m for m in live if m.id not in known], SAMPLE):
            self.add(host, is_server=bool(host.agent.server_id), is_client=bool(host.agent.node_id))
        by_id = {member_id: peer for host, peer in self._peers.items() for member_id in host.ids}
        for member in live:
            if member.id not in servers:
                continue
            rpc = tcp(split_host_port(servers[member.id])[1])
            if (peer := by_id.get(member.id)) is None:
                # With a custom RPC port, the API port is not known either.
                peer = Peer(
                    name=member.name,
                    is_server=True,
                    is_client=False,
                    api=API if rpc == RPC else rpc,
                )
                self._without_login.append(peer)
            peer.current, peer.rpc = member.address, rpc
            if member.version == version and all(by_id.get(other.id) is peer for other in members):
                query = {
                    "namespace": "*",
                    "filter": 'ClientStatus == "running" or ClientStatus == "pending"',
                }
                peer.may_move = not peer.is_rechecked
                peer.is_idle = not client.get(
                    "/v1/allocations", query=query, doing="listing allocations"
                )

    def run(self, *, may_stop: bool = True) -> None:
        """Measure, offer the missing firewall rules, and report the warnings. Raises CliError if a check fails."""
        if self._peers:
            self._progress.report("Checking the hosts and their network", "step")
        in_parallel(self._survey, list(self._peers))
        for peer in self._without_login:
            self._progress.report(
                f"This machine has no SSH login for {peer.name}, so only connections to it are checked."
            )
        sessions = {peer: host for host, peer in self._peers.items() if _is_measurable(peer)}
        for peer in self._peers.values():
            if peer not in sessions:
                peer.may_move = False
                self._progress.report(
                    f"Skipping the probes from {peer.name}, which has its own address settings."
                )
        peers, applied = [*self._peers.values(), *self._without_login], set[tuple[Host, str]]()
        ip_version = choose_ip_version(peers)
        for peer in peers:
            peer.ip_version = ip_version
        while True:
            self.layout = Layout(peers, _measured(peers, sessions, self._progress), self._network)
            if not self._open_firewalls(applied):
                break
        if applied:
            names = in_sentence(sorted({host.facts.hostname for host, _ in applied}))
            self._progress.report(f"Added firewall rules for the cluster's traffic on {names}")
        self._problems = find_problems(self.layout)
        if self._has_planned_rules:
            self._problems = [problem for problem in self._problems if problem.check != "network"]
        if may_stop and self._is_restore:
            # A problem that only affects VXLAN must not hold up a recovery.
            encrypted = Layout(peers, self.layout.paths, ClusterNetwork(enabled=True))
            may_stop = any(problem.status == "fail" for problem in find_problems(encrypted))
        may_stop = may_stop and not self._options.ignores_checks
        failures = [problem for problem in self._problems if may_stop and problem.status == "fail"]
        for problem in self._problems:
            if problem not in failures:
                self._progress.warn(f"Warning: {problem.message}. {problem.fix}")
        if failures:
            lines = [f"{problem.message}.\n  {problem.fix}\n" for problem in failures]
            raise CliError(
                f"{''.join(lines)}Nothing was installed. To continue anyway, pass -ignore-checks."
            )

    def repeat_warnings(self) -> None:
        """Remind the user of blocked ports, which the installation's output has scrolled away."""
        for problem in self._problems:
            if problem.check in ("network", "ports"):
                self._progress.warn(f"Warning: {problem.message}. {problem.fix}")

    def plan(self, host: Host) -> list[str]:
        """Describe the addresses that a host gets."""
        peer = self._peers.get(host)
        if peer is None or peer.is_rechecked or not _is_measurable(peer):
            return []
        address, mtu = self.layout.addresses[peer], self.layout.path_mtu(peer)
        notes = [own.interface for own in peer.survey.addresses if own.ip == address]
        if peer.is_forwarded(address) or self.layout.is_outbound_only(peer):
            notes.append("behind NAT")
        if mtu:
            notes.append(f"path MTU {mtu}")
        text = f"  Use {address}{' (' + ', '.join(notes) + ')' if notes else ''} as its cluster address"
        public = self._public_address(peer)
        return [f"{text}, and {public} as its public address" if public else text]

    def summarize(self, host: Host) -> str:
        """Like `plan`, in a few words."""
        peer = self._peers.get(host)
        if peer is None or peer.is_rechecked or not _is_measurable(peer):
            return ""
        address, public = self.layout.addresses[peer], self._public_address(peer)
        is_behind_nat = peer.is_forwarded(address) or self.layout.is_outbound_only(peer)
        text = f"at {address} behind NAT" if is_behind_nat else f"at {address}"
        return f"{text}, with the public address {public}" if public else text

    def plan_moves(self) -> list[str]:
        """Describe the members that get another address."""
        lines = []
        for host in self.moving:
            peer = self._peers[host]
            is_blocked = any(
                self.layout.blocked(other, peer, peer.current) for other in self.layout.others(peer)
            )
            reason = (
                "the new hosts do not reach its ports"
                if is_blocked
                else "VXLAN would cross a public network"
            )
            lines += [
                f"{host.destination} ({peer.name})",
                f"  Restart its agent with another address, because {reason} at {peer.current}",
                *self.plan(host),
            ]
        return lines

    @property
    def has_hosts(self) -> bool:
        """Whether any host was added."""
        return bool(self._peers)

    @property
    def moving(self) -> list[Host]:
        """The members that get another address."""
        return [host for host, peer in self._peers.items() if peer in self.layout.moves]

    def configure(self, host: Host) -> list[str]:
        """Save the measured settings on a host, and return the address flags for its setup command."""
        peer = self._peers.get(host)
        if peer is None or peer.is_rechecked or not _is_measurable(peer):
            return []
        host.call(
            "save_measured", config_dir=self.config_dir(host), text=self.layout.settings(peer)
        )
        address, public = self.layout.addresses[peer], self._public_address(peer)
        # Without the flag, the agent follows its interface to a new address. With IPv6, that could be a temporary one.
        is_default = address == peer.primary and not peer.current and version_of(address) == 4
        flags = [] if is_default else [f"-advertise={address}"]
        return [*flags, f"-public-address={public}"] if public else flags

    def move(self, client: Client, host: Host, flags: Sequence[str] = ()) -> None:
        """Give a member its new addresses, and wait until the cluster has them. Raises CliError."""
        problem = ""
        if not self._options.ignores_checks:
            problem = lasting_problem(lambda: quorum_problem(client, host.facts), _MOVE_S)
        if problem:
            raise CliError(
                f"Did not restart {host.agent.name} with its new address: {problem}. To continue anyway, pass -ignore-checks."
            )
        host.report("Restarting the agent with its new address")
        arguments = ["cluster", "address", *self.configure(host), *flags]
        host.call("enroll", environment=host.agent.environment, arguments=arguments)
        host.inspect()
        address = split_host_port(host.agent.advertised)[0]

        def outdated() -> str:
            own = [member for member in inventory.members(client) if member.id in host.ids]
            return ", ".join(m.address for m in own if m.address != address or not m.is_up)

        if problem := lasting_problem(outdated, _MOVE_S):
            raise CliError(
                f"The cluster does not see {host.agent.name} at {address} yet ({problem}). Check `nomadpy cluster status`."
            )
        host.report(f"{host.agent.name} advertises {host.agent.advertised}")

    def config_dir(self, host: Host) -> str:
        """Return the directory that a host's configuration is in, or will be."""
        settings = self._settings
        beside_data = settings.data_dir and f"{settings.data_dir}/config"
        return (
            host.agent.config_dir
            or settings.adopt
            or settings.config_dir
            or beside_data
            or "/etc/nomadpy"
        )

    def _public_address(self, peer: Peer) -> str:
        if self._public and peer.is_changing:
            return self._public
        is_useful = peer.is_client and peer.public != self.layout.addresses[peer]
        is_reachable = (
            not self.layout.is_outbound_only(peer)
            or self.layout.paths[None, peer, peer.public].open
        )
        return (
            peer.public if is_useful and is_reachable and not peer.survey.has_public_address else ""
        )

    def _survey(self, host: Host) -> None:
        peer = self._peers[host]
        survey(peer, host, self.config_dir(host), self._settings.data_dir or "/var/lib/nomadpy")
        if not host.agent and (self._settings.adopt or "{{" in peer.requested):
            peer.survey = replace(peer.survey, is_custom=True)

    def _open_firewalls(self, applied: set[tuple[Host, str]]) -> bool:
        """Return whether rules were added."""
        missing = {
            host: commands
            for host, peer in self._peers.items()
            if (
                commands := [
                    c for c in self.layout.firewall_commands(peer) if (host, c) not in applied
                ]
            )
        }
        if not missing:
            return False
        heading = "has a firewall. These rules allow the traffic that did not arrive:"
        changes = [
            "\n  ".join([f"{host.destination} {heading}", *commands])
            for host, commands in missing.items()
        ]
        if self._options.plans_firewall:
            self._has_planned_rules = True
            for change in changes:
                self._progress.report(change)
            self._progress.report(
                "Without -dry-run, these rules are added. Only then can the connections be checked."
            )
            return False
        opens = self._options.opens_firewall
        if not self._progress.accepts_changes(changes, "Add these rules now?", opens):
            self._progress.report(
                "The rules were not added. Add them yourself, or run `nomadpy cluster add -open-firewall` for these hosts."
            )
            return False
        in_parallel(
            lambda host: host.call("change_firewall", commands=missing[host]), list(missing)
        )
        applied.update((host, command) for host in missing for command in missing[host])
        self._progress.report("Added the rules. Checking again", "step")
        return True
