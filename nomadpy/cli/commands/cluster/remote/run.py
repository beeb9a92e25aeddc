"""Run each operation over SSH: build its options, confirm its plan, and apply it."""

import shlex
from pathlib import Path

from nomadpy.api_client.errors import UsageError
from nomadpy.cli.commands.cluster.remote.terminal import (
    Terminal,
    check_options,
    confirm,
    host_options,
    host_settings,
    setup_options,
    timeout_of,
)
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.output import say
from nomadpy.provisioning.operations.add import Add, AddOptions
from nomadpy.provisioning.operations.address import AddressChange, AddressOptions
from nomadpy.provisioning.operations.init import Init, InitOptions
from nomadpy.provisioning.operations.move_data import MoveData, MoveDataOptions
from nomadpy.provisioning.operations.reboot import Reboot, RebootOptions
from nomadpy.provisioning.operations.recover import Recover, RecoverOptions
from nomadpy.provisioning.operations.remove import Remove, RemoveOptions
from nomadpy.provisioning.operations.repair import Repair, RepairOptions
from nomadpy.provisioning.operations.replace import Replace, ReplaceOptions
from nomadpy.provisioning.operations.upgrade import Upgrade, UpgradeOptions
from nomadpy.provisioning.remote.saved_contexts import warn_of_overrides
from nomadpy.provisioning.software.offline import save_for_offline_hosts


def create_cluster(call: Call) -> None:
    """Create a cluster on the given hosts, and save a context for it."""
    flags = call.options
    for flag in ("restore", "all-hosts-lost", "backup-key", "no-service"):
        if flags.given.get(flag):
            raise UsageError(f"-{flag} cannot be combined with -ssh. Run the command on the host")
    options = InitOptions(
        **setup_options(flags),
        settings=host_settings(flags)._replace(region=flags.text("region")),
        destination=flags.text("ssh"),
        others=call.operands,
        acme_email=flags.text("acme-email"),
        context=flags.text("context"),
        tunnel=flags.given.get("tunnel"),
    )
    terminal = Terminal(flags)
    with Init(options, terminal) as init:
        with terminal.showing("Inspecting the hosts"):
            plan = init.plan()
        if not confirm(call, plan.describe(is_brief=terminal.is_live and not flags.on("dry-run"))):
            return
        with terminal.showing("Setting up the cluster"):
            context = init.apply(plan)
    hosts = [init.hosts.of(setup.host) for setup in plan.setups]
    route = f"through SSH to {context.ssh}" if context.ssh else f"at {context.address}"
    gap = "" if terminal.is_live else "\n"
    say(
        f'{gap}The cluster is running. The context "{context.name}" reaches it {route}.\n'
        "Deploy an application:  nomadpy up"
    )
    if len(hosts) < 3:
        say("Add hosts:              nomadpy cluster add -server -client USER@HOST USER@HOST")
    warn_of_overrides(init.progress)


def add_hosts(call: Call) -> None:
    """Join hosts to the cluster."""
    flags = call.options
    options = AddOptions(
        **setup_options(flags), settings=host_settings(flags), destinations=call.operands
    )
    terminal = Terminal(flags)
    with Add(call.client.settings, options, terminal) as add:
        if call.client.settings.ssh:
            add.client.locate()  # The context's tunnel may prompt.
        with terminal.showing("Inspecting the hosts"):
            plan = add.plan()
        lines = plan.describe(is_brief=terminal.is_live and not flags.on("dry-run"))
        if confirm(call, lines, required=plan.moves_tasks):
            with terminal.showing("Adding the hosts"):
                hosts = add.apply(plan)
            say(f"\nIn the cluster: {', '.join(host.agent.name for host in hosts)}")


def change_host_address(call: Call) -> None:
    """Change the addresses of the named host."""
    flags = call.options
    options = AddressOptions(
        **check_options(flags), settings=host_settings(flags), host=call.operand()
    )
    with AddressChange(call.client.settings, options, Terminal(flags)) as change:
        plan = change.plan()
        if confirm(call, plan.describe()):
            change.apply(plan)


def upgrade_hosts(call: Call) -> None:
    """Upgrade to this CLI's version, or go back to the one that -to names."""
    flags, timeout_s = call.options, timeout_of(call, "3m")
    to, wheels = flags.text("to"), flags.text("wheels")
    if "to" in flags.given and (wheels or not to):
        raise UsageError("-to requires a version, and cannot be combined with -wheels")
    options = UpgradeOptions(
        **host_options(flags),
        hosts=call.operands,
        to=to,
        wheels=wheels,
        timeout_s=timeout_s,
        force=flags.on("force"),
    )
    with Upgrade(call.client.settings, options, Terminal(flags)) as upgrade:
        plan = upgrade.plan()
        if not plan.switches or confirm(call, plan.describe()):
            upgrade.apply(plan)


def repair_hosts(call: Call) -> None:
    """Reinstall what the given hosts lack."""
    flags = call.options
    options = RepairOptions(
        **host_options(flags),
        destinations=call.operands,
        wheels=flags.text("wheels"),
        needs_policies=flags.on("policies"),
    )
    with Repair(options, Terminal(flags)) as repair:
        plan = repair.plan()
        if confirm(call, plan.describe()):
            repair.apply(plan)


def download_software(call: Call) -> None:
    """Fill a directory for -wheels."""
    if not call.operand():
        raise UsageError("The directory's name must not be empty")
    flags = call.options
    directory = Path(call.operand())
    machines = flags.many("arch") or ["x86_64"]
    save_for_offline_hosts(say, directory, machines, may_compile=flags.on("policies"))
    say(f"To install from it, pass -wheels={shlex.quote(str(directory))}")


def reboot_hosts(call: Call) -> None:
    """Reboot the given hosts, or all of them."""
    flags = call.options
    if flags.on("if-needed") and (flags.on("update") or call.operands):
        raise UsageError("-if-needed selects the hosts itself, and cannot be combined with -update")
    options = RebootOptions(
        **host_options(flags),
        hosts=call.operands,
        update=flags.on("update"),
        if_needed=flags.on("if-needed"),
        force=flags.on("force"),
        timeout_s=timeout_of(call, "10m"),
    )
    with Reboot(call.client.settings, options, Terminal(flags)) as reboot:
        if not (plan := reboot.plan()).reboots:
            say("No host reports that it needs a reboot.")
        elif confirm(call, plan.describe(), required=True):
            reboot.apply(plan)


def move_host_data(call: Call) -> None:
    """Move a host's data directory."""
    flags = call.options
    options = MoveDataOptions(
        **host_options(flags),
        hosts=[call.operand()],
        target=call.operand(1),
        force=flags.on("force"),
        timeout_s=timeout_of(call, "10m"),
    )
    with MoveData(call.client.settings, options, Terminal(flags)) as move:
        plan = move.plan()
        if confirm(call, plan.describe(), required=True):
            move.apply(plan)


def remove_host(call: Call) -> None:
    """Remove a host."""
    flags = call.options
    options = RemoveOptions(
        **host_options(flags), host=call.operand(), leaves_volumes=flags.on("leave-volumes")
    )
    with Remove(call.client.settings, options, Terminal(flags)) as remove:
        if (plan := remove.plan()) is None:
            say(f"{options.host} was already removed.")
        elif confirm(call, plan.describe(), required=True, if_canceled="The host was not removed"):
            remove.apply(plan)


def replace_host(call: Call) -> None:
    """Replace a host that will not return."""
    flags = call.options
    options = ReplaceOptions(
        **setup_options(flags),
        settings=host_settings(flags),
        old=call.operand(),
        new=call.operand(1),
        leaves_volumes=flags.on("leave-volumes"),
        checks_first=flags.on("dry-run"),
        timeout_s=timeout_of(call, "10m"),
    )
    with Replace(call.client.settings, options, Terminal(flags)) as replace:
        plan = replace.plan()
        if confirm(call, plan.describe(), required=True):
            replace.apply(plan)


def recover_quorum(call: Call) -> None:
    """Continue without the hosts that took the quorum with them."""
    options = RecoverOptions(
        **host_options(call.options),
        lost=list(dict.fromkeys(call.operands)),
        timeout_s=timeout_of(call, "10m"),
    )
    with Recover(call.client.settings, options, Terminal(call.options)) as recover:
        plan = recover.plan()
        if confirm(call, plan.describe(), required=True):
            recover.apply(plan)
