"""The steps of `cluster address` on the host itself."""

from nomadpy.api_client.errors import CliError
from nomadpy.provisioning.local import service
from nomadpy.provisioning.local.files import write
from nomadpy.provisioning.local.init_steps import update_admin_address
from nomadpy.provisioning.local.machine import Machine
from nomadpy.provisioning.local.membership import Member, member, wait_for_leader
from nomadpy.provisioning.local.plan import Plan
from nomadpy.provisioning.progress import Progress


def change_address(
    requested: Machine, progress: Progress, *, as_service: bool, dry_run: bool
) -> None:
    """Restart the agent with the requested addresses, or with its former ones if that fails. Raises CliError."""
    if member(requested) is None:
        raise CliError(
            f"{requested.config_dir} does not configure a member of a cluster. "
            "Name the host that you want to change, or pass -config-dir."
        )
    plan = Plan(requested, progress, moves=bool(requested.advertise))
    _check(plan, requested, progress)
    machine = plan.machine
    if dry_run:
        progress.report(f"The agent would restart and advertise {plan.addresses.http}.")
        return
    node, before = (
        Member(machine, plan.addresses.http, plan.config),
        machine.config_file.read_bytes(),
    )
    plan.write()
    try:
        process = service.restart(machine, as_service=as_service)
        wait_for_leader(node, as_service=as_service, process=process)
    except CliError as error:
        write(machine.config_file, before)
        service.restart(machine, as_service=as_service)
        raise CliError(f"{error}\nThe agent has its former configuration again.") from error
    update_admin_address(node)
    progress.report(f"The agent has restarted, and advertises {node.address}.")


def _check(plan: Plan, requested: Machine, progress: Progress) -> None:
    config = plan.config
    if plan.is_edited:
        raise CliError(
            f"{requested.config_file} was edited by hand, so nothing was changed. Set the advertise block there, with the "
            'client options "network.advertised" and "network.public_address", and restart the agent.'
        )
    if requested.public_address and not config.client.enabled:
        raise CliError(
            "-public-address applies only to a host that runs jobs. Nothing was changed."
        )
    if not requested.advertise:
        return
    for name, value in (("rpc", config.advertise.rpc), ("http", config.advertise.http)):
        if value != requested.advertise:
            raise CliError(
                f"{config.origin(f'advertise.{name}')}advertise.{name} would override the new address. "
                "Remove it, and rerun this command."
            )
    for name in ("bind_addr", "client.network_interface", "client.cluster_network.address"):
        if name in config.origins:
            progress.warn(
                f"Warning: {config.origin(name)}{name} still applies. Check that it suits the new address."
            )
