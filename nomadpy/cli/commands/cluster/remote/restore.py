"""Run `cluster restore`: build its options, confirm its plan, and print its result."""

from pathlib import Path

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.cli.commands.cluster.address_flags import advertised_host
from nomadpy.cli.commands.cluster.remote.terminal import Terminal, confirm, setup_options
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.output import say, show_event
from nomadpy.cli.progress.restore_report import check_complete, print_parts
from nomadpy.provisioning.progress import Progress
from nomadpy.provisioning.remote.hosts import Host
from nomadpy.provisioning.remote.saved_contexts import warn_of_overrides
from nomadpy.restore.cluster import ClusterRestore, RestoreOptions, report_former_contexts
from nomadpy.restore.journal import Journal
from nomadpy.runtime.errors import NomadError


def restore_cluster(call: Call, until_ns: int) -> None:
    """Start or resume a restore. until_ns: 0 for the latest backups."""
    flags = call.options
    options = RestoreOptions(
        **setup_options(flags),
        recovery_file=Path(call.operand()),
        destinations=call.operands[1:],
        advertise=list(map(advertised_host, flags.text("advertise").replace(",", " ").split())),
        is_rehearsal=flags.on("rehearsal"),
        until_ns=until_ns,
        context=flags.text("context"),
        tunnel=flags.given.get("tunnel"),
    )
    try:
        with ClusterRestore(options, Terminal(flags)) as restore:
            plan = restore.plan()
            if plan.journal.is_finished:
                say("This restore has already finished. To add hosts, use `nomadpy cluster add`.")
            else:
                confirm(call, plan.describe())
            if not flags.on("dry-run"):
                hosts = [restore.hosts.of(setup.host) for setup in plan.setups]
                _print_result(plan.journal, restore.apply(plan), hosts)
    except NomadError as error:
        raise CliError(f"Error restoring the cluster: {error.message}") from error


def _print_result(journal: Journal, client: Client, hosts: list[Host]) -> None:
    print_parts(journal.parts)
    context, progress = client.settings.context, Progress(show_event)
    if journal.is_rehearsal:
        say(
            f'The context "{context}" reaches the copy. Its jobs are stopped, because they have the original\'s secrets,\n'
            f"and can use them once you start them:  nomadpy job start -context {context} JOB..."
        )
    else:
        addresses = ", ".join(host.hostname() for host in hosts if host.agent.node_id)
        say(
            "Anything that was written after those times is not in the restored cluster.\n"
            f'The context "{context}" reaches the cluster. Point your DNS records at: {addresses}\n'
            "Erase the old hosts before they start again, because they would run your jobs as a second cluster.\n"
            "If you deleted a token or revoked a certificate after the snapshot, it works again, so repeat that now.\n"
            "If the addresses changed, give your team and CI new contexts with `nomadpy context share`."
        )
        report_former_contexts(context, progress)
    warn_of_overrides(progress)
    check_complete(
        journal.parts,
        "The restore is incomplete. Fix these parts, and rerun this command to retry them:",
    )
    say("\nThe rehearsal is ready." if journal.is_rehearsal else "\nThe cluster is restored.")
