"""`cluster restore`: set the hosts up from a rewritten snapshot, and then restore the data."""

from __future__ import annotations

import base64
import re
from collections import Counter
from pathlib import Path

import msgspec

from nomadpy.api_client import contexts
from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.backups import recovery_file
from nomadpy.cli.commands.backup_age import stale_backup_warning
from nomadpy.cli.commands.cluster.features import report_network
from nomadpy.cli.commands.cluster.remote import setup
from nomadpy.cli.commands.cluster.remote.hosts import (
    Connections,
    Host,
    confirm,
    in_parallel,
    lasting_problem,
    load_bundle,
)
from nomadpy.cli.commands.cluster.remote.network_check import NetworkCheck
from nomadpy.cli.commands.cluster.remote.servers import unhealthy_servers
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.flags import Options, UsageError
from nomadpy.cli.core.output import age, say, show_event, stamp, warn
from nomadpy.cli.progress.restore_report import check_complete, print_parts
from nomadpy.models.cluster.backups import RecoveryFile
from nomadpy.provisioning import inventory
from nomadpy.provisioning.inventory import Login
from nomadpy.provisioning.ssh import parse_destination
from nomadpy.restore import hosts as new_hosts
from nomadpy.restore.data import DataRestore
from nomadpy.restore.journal import Journal, pending
from nomadpy.restore.plan import check_no_newer_snapshot, plan_cluster
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.printable import one_line

_READY_S = 120


def restore_cluster(call: Call, until_ns: int) -> None:
    """Start or resume a restore. until_ns: 0 for the latest backups."""
    destinations = list(dict.fromkeys(map(parse_destination, call.operands[1:])))
    advertised = call.options.text("advertise").replace(",", " ").split()
    if advertised and len(advertised) != len(destinations):
        raise UsageError(f"-advertise needs one address for each of the {len(destinations)} hosts")
    contexts.validate(contexts.Context(_context_name(call), "https://localhost"))
    inventory.private_directory("hosts")
    try:
        recovery = recovery_file.read(Path(call.operand()))
        with Connections(call) as connections:
            hosts = connections.open_many([Login(destination) for destination in destinations])
            _Restore(call, recovery, hosts, until_ns, advertised).run()
    except NomadError as error:
        raise CliError(f"Error restoring the cluster: {error.message}") from error


def _context_name(call: Call) -> str:
    return call.options.text("context") or (
        "rehearsal" if call.options.on("rehearsal") else "restored"
    )


class _Restore:
    def __init__(
        self,
        call: Call,
        recovery: RecoveryFile,
        hosts: list[Host],
        until_ns: int,
        advertised: list[str],
    ) -> None:
        self._call, self._recovery, self._hosts, self._first = call, recovery, hosts, hosts[0]
        self._advertised = dict(zip(hosts, advertised, strict=False))
        is_rehearsal = call.options.on("rehearsal")
        statuses = {host.destination: new_hosts.read_status(host) for host in hosts}
        journal = new_hosts.resumed_journal(
            statuses, recovery.cluster_id, is_rehearsal=is_rehearsal, until_ns=until_ns
        )
        self._newest, self._snapshot = recovery_file.snapshots(recovery)[-1], b""
        if journal is None:
            journal, self._snapshot = plan_cluster(
                recovery, is_rehearsal=is_rehearsal, until_ns=until_ns, warn=warn
            )
        self._journal = journal
        self._roles = dict(
            zip(hosts, new_hosts.assign_roles(journal.original, len(hosts)), strict=True)
        )
        self._names = dict(
            zip(
                hosts,
                new_hosts.unique_names([host.facts["hostname"] for host in hosts]),
                strict=True,
            )
        )
        self._bundle = load_bundle(call)
        self._check = NetworkCheck(call)

    def run(self) -> None:
        journal = self._journal
        if journal.is_finished:
            say("This restore has already finished. To add hosts, use `nomadpy cluster add`.")
            if not self._call.options.on("dry-run"):
                _print_result(
                    journal, self._connect(), [host for host in self._hosts if host.agent]
                )
            return
        self._check_original()
        self._check_network()
        if not confirm(self._call, self._plan()):
            return
        client = self._set_up_hosts()
        data = DataRestore(client, journal, self._save)
        data.update_storage(self._recovery)
        data.wait_for_nodes([node_id for host in self._hosts if (node_id := host.agent["node_id"])])
        report_network(client, None, _READY_S)
        data.restore()
        self._check_original()
        data.release()
        _print_result(journal, client, self._hosts)

    def _check_original(self) -> None:
        if not (self._journal.is_rehearsal or self._journal.is_released):
            say("Checking that the old hosts are off")
            new_hosts.check_original_is_off(self._journal, self._hosts)
            check_no_newer_snapshot(self._recovery, self._newest)

    def _check_network(self) -> None:
        """Hosts that an interrupted run has set up keep their addresses, and their agents may be stopped."""
        if not all(host.agent for host in self._hosts):
            for host, role in self._roles.items():
                advertise = "" if host.agent else self._advertised.get(host, "")
                self._check.add(
                    host,
                    is_server=role.is_server,
                    is_client=bool(role.profile),
                    advertise=advertise,
                )
        self._check.run(may_stop=not any(host.agent for host in self._hosts))

    def _plan(self) -> list[str]:
        journal = self._journal
        action = "Rehearse the restore of" if journal.is_rehearsal else "Restore"
        lines = [
            f"{action if self._snapshot else 'Resume the restore of'} cluster {journal.cluster_id[:8]}, "
            f"from its snapshot of {stamp(journal.saved_ns)} ({age(journal.saved_ns)})"
        ]
        for host, role in self._roles.items():
            lines += setup.plan_host(self._call_for(host), host, self._bundle, f"Become a {role}")
            lines += self._check.plan(host)
        counts = Counter(part.kind for part in journal.parts if not part.is_done)
        lines += [f"Restore {count} {kind}{'s' * (count != 1)}" for kind, count in counts.items()]
        if journal.is_rehearsal:
            lines.append("Leave the jobs stopped, and save a context on this machine")
        else:
            lines.append("Start the jobs, and save a context on this machine as the default")
        places = new_hosts.uncovered_places(journal.original, list(self._roles.values()))
        warnings = [
            f"No host is left for {place}, so its volumes and jobs will wait." for place in places
        ]
        warnings += [
            f'Job "{part.name}" stays stopped, because {part.note}.'
            for part in pending(journal.parts, "job")
            if part.note
        ]
        if stale := stale_backup_warning(self._newest.saved_ms * 1_000_000):
            warnings.append(stale)
        lines.append("Files that you added to /etc/nomadpy on the old hosts are not restored")
        return lines + [
            one_line(f"Warning: {text}") for text in warnings + self._recovery.also_needed
        ]

    def _set_up_hosts(self) -> Client:
        environments = in_parallel(
            lambda host: setup.prepare_host(self._call_for(host), host, self._bundle), self._hosts
        )
        first, *others = self._hosts
        self._claim(first, self._snapshot)
        self._save()
        if not first.agent:
            first.report("Restoring the cluster's state")
        first.call("restore_server", environment=environments[0], flags=self._flags(first))
        first.inspect()
        first.remember()
        client = self._connect()
        if problem := lasting_problem(
            lambda: unhealthy_servers(client, [i for host in others for i in host.ids]), _READY_S
        ):
            raise CliError(f"The restored server is not ready: {problem}. Rerun this command.")
        joining = {}
        for host, environment in zip(others, environments[1:], strict=True):
            self._claim(host)
            role = "server" if self._roles[host].is_server else "client"
            joining[host] = setup.Joining(environment, role, self._flags(host))
        setup.join_hosts(client, joining)
        if servers := [host for host in others if host.agent["server_id"]]:
            setup.wait_for_voters(client, servers)
            client.locate()
        return client

    def _claim(self, host: Host, snapshot: bytes = b"") -> None:
        config = new_hosts.config_files(
            self._recovery, self._roles[host], is_rehearsal=self._journal.is_rehearsal
        )
        host.call(
            "restore_claim",
            restore_id=self._journal.id,
            config=config,
            snapshot=base64.b64encode(snapshot).decode(),
        )

    def _save(self) -> None:
        self._first.call("restore_journal", journal=msgspec.to_builtins(self._journal))

    def _connect(self) -> Client:
        # Commands that are meant for the original must not go to its copy.
        context = setup.save_context(
            self._call_for(self._first), self._first, select=not self._journal.is_rehearsal
        )
        return Client(context.settings(), listener=show_event)

    def _flags(self, host: Host) -> list[str]:
        flags = self._roles[host].flags + ([] if host.agent else self._check.configure(host))
        if self._names[host] != host.facts["hostname"]:
            flags.append(f"-node={self._names[host]}")
        if host in self._advertised:
            flags.append(f"-advertise={self._advertised[host]}")
        return flags

    def _call_for(self, host: Host) -> Call:
        role = self._roles[host]
        own = {
            "server": role.is_server,
            "client": bool(role.profile),
            "context": _context_name(self._call),
        }
        return Call(Options({**self._call.options.given, **own}), [])


def _print_result(journal: Journal, client: Client, hosts: list[Host]) -> None:
    print_parts(journal.parts)
    context = client.settings.context
    if journal.is_rehearsal:
        say(
            f'The context "{context}" reaches the copy. Its jobs are stopped, because they have the original\'s secrets,\n'
            f"and can use them once you start them:  nomadpy job start -context {context} JOB..."
        )
    else:
        addresses = ", ".join(host.hostname() for host in hosts if host.agent["node_id"])
        say(
            "Anything that was written after those times is not in the restored cluster.\n"
            f'The context "{context}" reaches the cluster. Point your DNS records at: {addresses}\n'
            "Erase the old hosts before they start again, because they would write to the same backups.\n"
            "If you deleted a token or revoked a certificate after the snapshot, it works again, so repeat that now.\n"
            "If the addresses changed, give your team and CI new contexts with `nomadpy context share`."
        )
        _report_former_contexts(context)
    setup.warn_of_overrides()
    check_complete(
        journal.parts,
        "The restore is incomplete. Fix these parts, and rerun this command to retry them:",
    )
    say("\nThe rehearsal is ready." if journal.is_rehearsal else "\nThe cluster is restored.")


def _report_former_contexts(restored_name: str) -> None:
    """Name the saved contexts with this cluster's CA and another address.

    They are not changed, because one may reach a rehearsal, or use a DNS name that will be moved.
    """
    restored = contexts.get_context(restored_name)
    certificates = _certificates(restored.ca_pem)
    for context in contexts.list_contexts():
        is_elsewhere = (context.address, context.ssh) != (restored.address, restored.ssh)
        if is_elsewhere and certificates & _certificates(context.ca_pem):
            warn(
                f'The context "{context.name}" still points at {context.ssh or context.address}. '
                f"If that is an old host, run: nomadpy context delete {context.name}"
            )


def _certificates(pem: str) -> set[str]:
    return set(re.findall(r"BEGINCERTIFICATE-+([^-]+)", "".join(pem.split())))
