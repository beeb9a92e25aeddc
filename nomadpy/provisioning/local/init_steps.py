"""The steps of `cluster init`. Each one checks what already exists, so an interrupted run can be repeated."""

import os
import re
import shlex
from pathlib import Path
from typing import TYPE_CHECKING

from nomadpy.agent.overlay.host import networks_in_use, policy_routes
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.routes.nodes import read_node
from nomadpy.config.addresses import split_host_port
from nomadpy.config.cluster_defaults import new_cluster_settings
from nomadpy.models.access.root_key import RootKey
from nomadpy.models.network.overlay import free_ranges
from nomadpy.pki.certificate_authority import create_ca, load_ca
from nomadpy.pki.issuing import certify
from nomadpy.pki.requests import public_key_of
from nomadpy.provisioning.features import enable_acme, report_network
from nomadpy.provisioning.local.adoption import describe_adoption
from nomadpy.provisioning.local.files import make_folders, private_key, write
from nomadpy.provisioning.local.machine import Machine, admin_text, first_start_text
from nomadpy.provisioning.local.membership import (
    Member,
    how_it_runs,
    member,
    raft_dir,
    report_membership,
    start,
    wait_for_leader,
    wait_until,
)
from nomadpy.provisioning.local.plan import Plan, warn_of_ignored_flags
from nomadpy.provisioning.local.preflight import preflight
from nomadpy.provisioning.local.service import running
from nomadpy.provisioning.progress import Progress
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.errors import ConfigError
from nomadpy.runtime.files.atomic_file import remove_file
from nomadpy.runtime.files.presence import exists

if TYPE_CHECKING:
    from nomadpy.provisioning.local.restoring import Backup

AUTHORITY_DAYS = 20 * 365
CERTIFICATE_DAYS = 90
_NETWORK_WAIT_S = 15

_ADDRESS_LINE = re.compile(r"^export NOMAD_ADDR='?https://([\d.]+|\[.*\]):\d+'?$", re.MULTILINE)
"""Matches IP addresses only: a hostname in admin.env stays valid."""


def create_cluster(
    machine: Machine, progress: Progress, *, as_service: bool, backup: Backup | None = None
) -> None:
    """Start the first server of a new cluster, or of the cluster in `backup`, and report the next steps."""
    if backup is None and (known := member(machine)) is not None:
        _resume(known, progress, requested=machine, as_service=as_service)
        return
    plan = Plan(machine, progress)
    machine = plan.machine
    if not machine.server:
        raise CliError(
            f"{machine.config_dir} configures a client, and the first host of a cluster must be a server.\n"
            "To reconnect this client to its cluster, run `nomadpy cluster join` with a new token."
        )
    ca = None if backup is None else backup.authority(plan.config)
    _check_has_no_other_state(plan, ca)
    make_folders(machine)
    describe_adoption(plan, progress)
    preflight(plan.addresses.network, machine.config_dir, progress)
    # Bootstrapping with a token from the snapshot gives one secret that works before and after the restore.
    restored_token = backup.admin_token if backup else None
    secret = restored_token.secret_id if restored_token else _admin_secret(machine)
    if not running(machine):
        write(machine.first_start, first_start_text(initial_ranges(plan, backup)))
        ca_file = Path(plan.config.tls.ca_file)
        write(machine.admin_file, admin_text(plan.addresses.http, ca_file, secret), 0o600)
        _certify(plan, ca)
        plan.write_defaults(new_cluster_settings())
        plan.write()
    node = Member(machine, plan.addresses.http, plan.config)
    wait_for_leader(node, as_service=as_service, process=start(machine, as_service=as_service))
    if backup is not None:
        _check_single_server(node)
    _bootstrap(node, secret)
    _store_ca(node, secret)
    if backup is not None:
        backup.upload(node.client(secret), progress)
        if backup.hosts_lost:
            backup.declare_nodes_lost(node.client(secret), progress)
    remove_file(machine.first_start)
    if backup is None:
        client = node.client(secret, progress.listener)
        report_network(client, None, _NETWORK_WAIT_S)
        if not os.environ.get("NOMADPY_SETUP_OVER_SSH"):
            _report_created(node, secret, progress, as_service=as_service)
        return
    if backup.hosts_lost and backup.has_volumes and backup.admin_token and machine.client:
        _wait_for_own_node(node, secret, progress)
    _report_restored(node, backup, progress, as_service=as_service)
    if backup.revocation_warning:
        progress.warn(backup.revocation_warning)


def initial_ranges(plan: Plan, backup: Backup | None = None) -> dict[str, str | int]:
    """Return the backup's ranges, or else ones that are free on this host. Returns none if the operator has set them."""
    names = ("cidr", "service_cidr", "node_prefix")
    origins = filter(None, (plan.config.origin(f"server.cluster_network.{name}") for name in names))
    if any(plan.machine.first_start.name not in origin for origin in origins):
        return {}
    if backup and backup.network.modify_index:
        # A restore keeps a network that is in use, and the surviving nodes' subnets must fit into it.
        return {name: getattr(backup.network, name) for name in names}
    ranges = free_ranges([*(network for _, network in networks_in_use()), *policy_routes()])
    return dict(zip(names, ranges or (), strict=False))


def _wait_for_own_node(node: Member, secret: str, progress: Progress) -> None:
    """The restore has removed this host's node, and volumes cannot be recovered to it until it registers again."""
    client = node.client(secret)

    def is_ready() -> bool:
        node_id = client.get("/v1/agent/self")["stats"]["client"]["node_id"]
        return read_node(client, node_id).status == "ready"

    try:
        wait_until(is_ready, "This host's node is not ready yet. Check `nomadpy node status`.")
    except CliError as error:
        progress.warn(f"Warning: {str(error).splitlines()[0]}")


def enable_acme_here(machine: Machine, email: str, progress: Progress) -> None:
    """Like `enable_acme`, with this host's management token."""
    node = member(machine)
    if node is None or not exists(machine.admin_file):
        raise CliError(
            f"-acme-email needs the token in {machine.admin_file}, which does not exist. Use `nomadpy cluster set`."
        )
    enable_acme(node.client(_admin_secret(machine), progress.listener), email)


def _check_has_no_other_state(plan: Plan, ca: RootKey | None) -> None:
    """Raise CliError if the host has a Raft log that is not from an interrupted run of the same command."""
    machine, raft = plan.machine, raft_dir(plan.config)
    if not (exists(raft) or running(machine)):
        return
    ca_file = Path(plan.config.tls.ca_file)
    if exists(machine.first_start) and (
        ca is None or (exists(ca_file) and ca_file.read_bytes() == ca.ca_certificate_pem)
    ):
        return
    if ca is None and plan.is_new and not running(machine):
        return  # A server that was set up by hand keeps its state.
    restore = " To roll a running cluster back, use `nomadpy operator snapshot restore`."
    raise CliError(
        f"This host already has a server in {machine.data_dir}. Nothing was changed.{restore if ca else ''}\n"
        f"To start over, stop the agent, rename {raft} to keep it, and rerun this command."
    )


def _check_single_server(node: Member) -> None:
    if len(peers := node.client().get("/v1/status/peers")) > 1:
        remove_file(node.machine.first_start)
        raise CliError(
            f"The old cluster is still running, and this server has joined it ({', '.join(peers)}). The snapshot was not restored.\n"
            "To roll that cluster back, use `nomadpy operator snapshot restore`."
        )


def _admin_secret(machine: Machine) -> str:
    """Return the token of an interrupted run, which the cluster may already know, or a new one."""
    text = machine.admin_file.read_text() if exists(machine.admin_file) else ""
    earlier = re.search(r"^export NOMAD_TOKEN=(\S+)$", text, re.MULTILINE)
    return earlier[1] if earlier else SystemEntropy().uuid()


def _certify(plan: Plan, restored: RootKey | None) -> None:
    """Write the CA and issue the server's certificate. Reuses the CA of a snapshot or of an interrupted run."""
    machine, tls = plan.machine, plan.config.tls
    ca_file = Path(tls.ca_file)
    if restored is not None:
        certificate, ca_key = restored.ca_certificate_pem, restored.ca_key_pem
    else:
        certificate = ca_file.read_bytes() if exists(ca_file) else b""
        ca_key = machine.ca_key.read_bytes() if exists(machine.ca_key) else b""
        has_state = exists(raft_dir(plan.config)) and exists(tls.cert_file)
        if certificate and not ca_key and has_state and not plan.is_new:
            return  # The interrupted run has already moved the key into the cluster.
        try:
            load_ca(certificate, ca_key)
        except ConfigError:
            certificate, ca_key = create_ca(days=AUTHORITY_DAYS, now_ns=SystemClock.now_ns())
    write(machine.ca_key, ca_key, 0o600)
    write(ca_file, certificate)
    signed = certify(
        certificate,
        ca_key,
        public_key_of(private_key(Path(tls.key_file))),
        machine.role,
        machine.region,
        names=plan.addresses.names.dns,
        ips=plan.addresses.names.ips,
        days=CERTIFICATE_DAYS,
        now_ns=SystemClock.now_ns(),
    )
    write(Path(tls.cert_file), signed)


def _bootstrap(node: Member, secret: str) -> None:
    try:
        node.client().put(
            "/v1/acl/bootstrap", {"BootstrapSecret": secret}, doing="bootstrapping ACLs"
        )
    except ApiError:
        # If the token works, an interrupted run has already bootstrapped. Otherwise this raises the reason.
        node.client(secret).get("/v1/acl/token/self", doing="bootstrapping ACLs")


def _store_ca(node: Member, secret: str) -> None:
    """Store the CA key in the cluster, which encrypts it, and remove the plaintext copy."""
    key = node.machine.ca_key
    if exists(key):
        ca = {"Certificate": node.ca_file.read_text(), "Key": key.read_text()}
        node.client(secret).put("/v1/cluster/authority", ca, doing="storing the CA")
        remove_file(key)


def _report_created(node: Member, secret: str, progress: Progress, *, as_service: bool) -> None:
    created = node.client(secret).put(
        "/v1/cluster/join-token", {"Role": "client"}, doing="creating a join token"
    )
    progress.report(
        f"The cluster is running. This host is its first {node.machine.what}.\n"
        f"{how_it_runs(node.machine, as_service=as_service)}\n\n"
        f"Log in:  . {node.machine.admin_file}\n"
        f"Web UI (use the token in that file):  https://{node.address}/ui\n\n"
        "To add a client, run this on it within an hour:\n\n"
        f"    nomadpy cluster join {created['Token']}\n\n"
        "To add a server:  nomadpy cluster token create -server"
    )


def _report_restored(node: Member, backup: Backup, progress: Progress, *, as_service: bool) -> None:
    machine = node.machine
    progress.report(
        f"Restored the CA, keyring, tokens and state from {backup.path} (saved {backup.created}).\n"
        f"{how_it_runs(machine, as_service=as_service)}\n"
    )
    if backup.admin_token is None:
        remove_file(machine.admin_file)
        progress.warn(
            "Warning: the snapshot has no permanent management token, so admin.env was not written. "
            "Use a token that you have, or run `nomadpy acl bootstrap`."
        )
    else:
        progress.report(
            f'Log in with the restored token "{backup.admin_token.name}":  . {machine.admin_file}'
        )
        if backup.hosts_lost:
            _report_rebuild_steps(node, backup, backup.admin_token.secret_id, progress)
            return
    progress.report("Clients reconnect within a minute and keep their tasks:  nomadpy node status")
    progress.report("For each node whose host is gone:  nomadpy cluster replace NODE USER@NEW")
    if split_host_port(node.address)[0] not in backup.server_hosts:
        progress.report(
            "This server has a new address. If a client does not reconnect, run `nomadpy cluster token create`\n"
            "here, and the command that it prints on that client."
        )
    progress.report("To add a server:  nomadpy cluster token create -server")


def _report_rebuild_steps(node: Member, backup: Backup, secret: str, progress: Progress) -> None:
    bodies: list[dict[str, object]] = [{"Role": "client"}]
    if len(backup.server_hosts) > 1:
        bodies.insert(0, {"Role": "server", "Uses": len(backup.server_hosts) - 1})
    for body in bodies:
        token = node.client(secret).put(
            "/v1/cluster/join-token", body, doing="creating a join token"
        )
        flags = "-server -client " if body["Role"] == "server" and node.machine.client else ""
        progress.report(
            f"\nOn each new {body['Role']}, run this within an hour:\n\n"
            f"    nomadpy cluster join {flags}{token['Token']}"
        )
    if backup.has_volumes:
        progress.report(
            "\nOnce the old hosts are powered off, restore the host volumes. Writes since their last backups are lost:"
            "\n\n    nomadpy volume recover -all -force"
        )


def update_admin_address(node: Member) -> bool:
    """Point admin.env at the host's current address, and return whether it changed."""
    file = node.machine.admin_file
    before = file.read_text() if exists(file) else ""
    after = _ADDRESS_LINE.sub(f"export NOMAD_ADDR={shlex.quote(f'https://{node.address}')}", before)
    if after != before:
        write(file, after, 0o600)
    return after != before


def _resume(node: Member, progress: Progress, *, requested: Machine, as_service: bool) -> None:
    """Start the agent of an existing member, and keep admin.env pointing at its current address."""
    machine = node.machine
    if node.config is not None:
        warn_of_ignored_flags(requested._replace(server=False), node.config, progress)
    was_running = running(machine)
    if (process := start(machine, as_service=as_service)) is not None:
        node.wait_until_started(process)
    changes = [] if was_running else ["Its agent was not running and was started."]
    if update_admin_address(node):
        changes.append(f"Updated the address in {machine.admin_file}.")
    report_membership(node, "a", changes, progress)
    if exists(machine.admin_file):
        progress.report(
            f"\nLog in:  . {machine.admin_file}\nTo add a host:  nomadpy cluster token create"
        )
