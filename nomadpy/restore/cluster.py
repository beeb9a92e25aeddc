"""Restore a lost cluster: set the hosts up from a rewritten snapshot, and then restore the data."""

import base64
import dataclasses
import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from nomadpy.api_client import contexts
from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.api_client.logins import Login, private_directory
from nomadpy.backups import recovery_file
from nomadpy.provisioning.features import report_network
from nomadpy.provisioning.progress import Progress
from nomadpy.provisioning.remote.facts import HostFacts
from nomadpy.provisioning.remote.hosts import Host
from nomadpy.provisioning.remote.network_check import NetworkCheck
from nomadpy.provisioning.remote.operation import Operation, lasting_problem
from nomadpy.provisioning.remote.saved_contexts import save_context
from nomadpy.provisioning.remote.servers import (
    READY_S,
    tolerance_warning,
    unhealthy_servers,
    wait_for_voters,
)
from nomadpy.provisioning.remote.settings import HostSettings
from nomadpy.provisioning.remote.setup import (
    HostSetup,
    Joining,
    SetupOptions,
    join_hosts,
    load_bundle,
    plan_setup,
    prepare_hosts,
)
from nomadpy.provisioning.ssh import parse_destination
from nomadpy.restore import hosts as new_hosts
from nomadpy.restore.backup_age import stale_backup_warning
from nomadpy.restore.data import DataRestore
from nomadpy.restore.journal import Journal, pending, timestamp
from nomadpy.restore.plan import check_no_newer_snapshot, plan_cluster
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.printable import one_line
from nomadpy.runtime.units import duration_in_words


@dataclass(frozen=True, kw_only=True)
class RestoreOptions(SetupOptions):
    """The options of `cluster restore`. until_ns: 0 for the latest backups. advertise: none, or one for each host."""

    recovery_file: Path
    destinations: Sequence[str]
    advertise: Sequence[str] = ()
    is_rehearsal: bool = False
    until_ns: int = 0
    context: str = ""
    tunnel: bool | None = None

    @property
    def context_name(self) -> str:
        """The context to save."""
        return self.context or ("rehearsal" if self.is_rehearsal else "restored")


class RestorePlan(NamedTuple):
    """setups, roles and flags have one entry for each host. is_resumed: the first host already has the journal."""

    journal: Journal
    setups: list[HostSetup]
    roles: list[new_hosts.Role]
    flags: list[list[str]]
    warnings: list[str]
    is_resumed: bool = False

    def describe(self) -> list[str]:
        """Return the plan's lines."""
        journal = self.journal
        action = "Rehearse the restore of" if journal.is_rehearsal else "Restore"
        age = duration_in_words(SystemClock.now_ns() - journal.saved_ns)
        lines = [
            f"{'Resume the restore of' if self.is_resumed else action} cluster {journal.cluster_id[:8]}, "
            f"from its snapshot of {timestamp(journal.saved_ns)} ({age} ago)",
            *(line for setup in self.setups for line in setup.describe()),
        ]
        counts = Counter(part.kind for part in journal.parts if not part.is_done)
        lines += [
            f"Restore {count} {kind}{'' if count == 1 else 's'}" for kind, count in counts.items()
        ]
        if journal.is_rehearsal:
            lines.append("Leave the jobs stopped, and save a context on this machine")
        else:
            lines.append("Start the jobs, and save a context on this machine as the default")
        lines.append("Files that you added to /etc/nomadpy on the old hosts are not restored")
        lines += tolerance_warning(sum(role.is_server for role in self.roles))
        return lines + [one_line(f"Warning: {text}") for text in self.warnings if text]


def make_plan(
    options: RestoreOptions, journal: Journal, hosts: Sequence[HostFacts], version: str
) -> RestorePlan:
    """Pure. Raises CliError for a host that cannot be set up."""
    roles = new_hosts.assign_roles(journal.original, len(hosts))
    names = new_hosts.unique_names([host.hostname for host in hosts])
    setups, flags = [], []
    for host, role, name, address in zip(
        hosts, roles, names, options.advertise or [""] * len(hosts), strict=True
    ):
        own = dataclasses.replace(
            options, settings=HostSettings(role.is_server, bool(role.profile))
        )
        setups.append(plan_setup(own, host, version, f"Become a {role}", is_server=role.is_server))
        identity = HostSettings(node="" if name == host.hostname else name, advertise=address)
        flags.append(role.flags + identity.flags)
    warnings = [
        f"No host is left for {place}, so its volumes and jobs will wait."
        for place in new_hosts.uncovered_places(journal.original, roles)
    ]
    warnings += [
        f'Job "{part.name}" stays stopped, because {part.note}.'
        for part in pending(journal.parts, "job")
        if part.note
    ]
    return RestorePlan(journal, setups, roles, flags, warnings)


class ClusterRestore(Operation[RestoreOptions]):
    """See `Operation`. Its methods also raise NomadError."""

    def plan(self) -> RestorePlan:
        """Choose the snapshot, and check the hosts and that the original is off."""
        options = self.options
        destinations = list(dict.fromkeys(map(parse_destination, options.destinations)))
        if options.advertise and len(options.advertise) != len(destinations):
            raise UsageError(
                f"-advertise needs one address for each of the {len(destinations)} hosts"
            )
        contexts.validate(contexts.Context(options.context_name, "https://localhost"))
        private_directory("hosts")
        recovery = self._recovery = recovery_file.connect(options.recovery_file, self.progress.warn)
        hosts = self._hosts = self.hosts.open_many(list(map(Login, destinations)))
        is_rehearsal, until_ns = options.is_rehearsal, options.until_ns
        statuses = {host.destination: new_hosts.read_status(host) for host in hosts}
        journal = new_hosts.resumed_journal(
            statuses, recovery.cluster_id, is_rehearsal=is_rehearsal, until_ns=until_ns
        )
        self._newest, self._snapshot = recovery_file.snapshots(recovery)[-1], b""
        replaced = recovery_file.replaced_warning(recovery)
        if journal is None:
            if replaced and not until_ns:
                raise CliError(
                    f"{replaced} Use the newer file. If that is lost, add -to TIME to restore an earlier backup."
                )
            journal, self._snapshot = plan_cluster(
                recovery, is_rehearsal=is_rehearsal, until_ns=until_ns, warn=self.progress.warn
            )
        self._journal, self._bundle = journal, load_bundle(options.wheels, self.progress)
        plan = make_plan(options, journal, [host.facts for host in hosts], self._bundle.version)
        if journal.is_finished:
            return plan
        self._check_original()
        check = self._check = self._check_network(plan)
        stale = stale_backup_warning(self._newest.saved_ms * 1_000_000)
        return plan._replace(
            setups=[s._replace(addresses=check.plan(self.hosts.of(s.host))) for s in plan.setups],
            warnings=[*plan.warnings, stale, replaced, *recovery.also_needed],
            is_resumed=not self._snapshot,
        )

    def apply(self, plan: RestorePlan) -> Client:
        """Restore the cluster, and return a client for it. The plan's journal then has the result of each part."""
        if plan.journal.is_finished:
            return self._connect()
        client = self._set_up_hosts(plan)
        data = DataRestore(client, plan.journal, self._save)
        data.update_storage(self._recovery)
        data.wait_for_nodes([host.agent.node_id for host in self._hosts if host.agent.node_id])
        report_network(client, None, READY_S)
        data.restore()
        self._check_original()
        data.fence_original()
        data.release()
        return client

    def _check_original(self) -> None:
        if not (self._journal.is_rehearsal or self._journal.is_released):
            self.progress.report("Checking that the old hosts are off")
            new_hosts.check_original_is_off(self._journal, self._hosts)
            check_no_newer_snapshot(self._recovery, self._newest)

    def _check_network(self, plan: RestorePlan) -> NetworkCheck:
        """Hosts that an interrupted run has set up keep their addresses, and their agents may be stopped."""
        check = NetworkCheck(self.options, self.progress, plan.journal.network)
        requested = self.options.advertise
        if not all(host.agent for host in self._hosts):
            for index, (host, role) in enumerate(zip(self._hosts, plan.roles, strict=True)):
                address = requested[index] if requested and not host.agent else ""
                check.add(
                    host, is_server=role.is_server, is_client=bool(role.profile), advertise=address
                )
        check.run(may_stop=not any(host.agent for host in self._hosts))
        return check

    def _set_up_hosts(self, plan: RestorePlan) -> Client:
        environments = prepare_hosts(self.hosts, plan.setups, self._bundle, needs_policies=False)
        first, *others = self._hosts
        flags = self._claim(plan, first, self._snapshot)
        self._save()
        if not first.agent:
            first.report("Restoring the cluster's state")
        first.call("restore_server", environment=environments[first], flags=flags)
        first.inspect()
        first.remember()
        client, other_ids = self._connect(), [agent_id for host in others for agent_id in host.ids]
        if problem := lasting_problem(lambda: unhealthy_servers(client, other_ids), READY_S):
            raise CliError(f"The restored server is not ready: {problem}. Rerun this command.")
        joining = {
            host: Joining(
                environments[host],
                "server" if role.is_server else "client",
                self._claim(plan, host),
            )
            for host, role in zip(others, plan.roles[1:], strict=True)
        }
        join_hosts(client, joining)
        if servers := [host for host in others if host.agent.server_id]:
            wait_for_voters(client, servers)
            client.locate()
        return client

    def _claim(self, plan: RestorePlan, host: Host, snapshot: bytes = b"") -> list[str]:
        """Mark a host as this restore's, write its configuration, and return the flags for its setup."""
        index, journal = self._hosts.index(host), plan.journal
        config = new_hosts.config_files(
            self._recovery, plan.roles[index], is_rehearsal=journal.is_rehearsal
        )
        encoded = base64.b64encode(snapshot).decode()
        host.call("restore_claim", restore_id=journal.id, config=config, snapshot=encoded)
        return ([] if host.agent else self._check.configure(host)) + plan.flags[index]

    def _save(self) -> None:
        self._hosts[0].call("restore_journal", journal=self._journal)

    def _connect(self) -> Client:
        options = self.options
        # Commands that are meant for the original must not go to its copy.
        context = save_context(
            self._hosts[0],
            options.context_name,
            tunnel=options.tunnel,
            select=not options.is_rehearsal,
        )
        return Client(context.settings(), listener=self.progress.listener)


def report_former_contexts(restored_name: str, progress: Progress) -> None:
    """Name the saved contexts with this cluster's CA and another address.

    They are not changed, because one may reach a rehearsal, or use a DNS name that will be moved.
    """
    restored = contexts.get_context(restored_name)
    certificates = _certificates(restored.ca_pem)
    for context in contexts.list_contexts():
        is_elsewhere = (context.address, context.ssh) != (restored.address, restored.ssh)
        if is_elsewhere and certificates & _certificates(context.ca_pem):
            progress.warn(
                f'The context "{context.name}" still points at {context.ssh or context.address}. '
                f"If that is an old host, run: nomadpy context delete {context.name}"
            )


def _certificates(pem: str) -> set[str]:
    return set(re.findall(r"BEGINCERTIFICATE-+([^-]+)", "".join(pem.split())))
