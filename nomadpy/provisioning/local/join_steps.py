"""The steps of `cluster join`. Each one checks what already exists, so an interrupted run can be repeated.

A member that cannot reach its cluster enrolls again: it gets a new certificate and the current server addresses, and
keeps its configuration, its node ID and its tasks.
"""

import asyncio
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import hashes

from nomadpy.agent.servers import discovery
from nomadpy.agent.servers.home_cluster import stored_cluster_id
from nomadpy.api_client.errors import CliError
from nomadpy.config.addresses import join_host_port, split_host_port
from nomadpy.config.blocks import Ports
from nomadpy.config.cluster_defaults import INHERITED
from nomadpy.config.identity.machine import quarantine_notice
from nomadpy.daemon.certificates import trust_file
from nomadpy.models.cluster.joining import INTRO_TOKEN_FILE
from nomadpy.pki.join_token import JoinText
from nomadpy.pki.requests import signing_request
from nomadpy.pki.rotation import succeeds
from nomadpy.provisioning.local import service
from nomadpy.provisioning.local.adoption import describe_adoption
from nomadpy.provisioning.local.files import make_folders, private_key, write
from nomadpy.provisioning.local.join_requests import ask_admission, find_authority
from nomadpy.provisioning.local.machine import Machine, queries_text
from nomadpy.provisioning.local.membership import (
    Member,
    how_it_runs,
    member,
    raft_dir,
    report_membership,
    start,
    wait_for_leader,
)
from nomadpy.provisioning.local.plan import Plan, warn_of_ignored_flags
from nomadpy.provisioning.local.preflight import preflight
from nomadpy.provisioning.progress import Progress
from nomadpy.runtime.files.atomic_file import remove_file
from nomadpy.runtime.files.presence import exists

RECONNECT_S = 10.0
"""How long a member gets to reach the cluster on its own before it enrolls again."""


def join_cluster(
    machine: Machine,
    join_token: JoinText,
    progress: Progress,
    *,
    now: float,
    as_service: bool,
    adds_server: bool = False,
    server_entries: Sequence[str] = (),
) -> None:
    """Join the token's cluster.

    now: Unix time in seconds. adds_server: a client of this cluster becomes a server too. server_entries: see `with_servers`.
    """
    join_token = with_servers(join_token, server_entries, progress)
    known = member(machine)
    if known and known.config and (notice := quarantine_notice(known.config)):
        raise CliError(".\n".join(notice))
    trusted = known is not None and _trusts(known.ca_file, join_token)
    promoted = known if known and trusted and adds_server and not known.machine.server else None
    if (
        known is not None
        and trusted
        and not promoted
        and _resume(known, progress, requested=machine, as_service=as_service)
    ):
        return
    ca_pem, _, chain = find_authority(join_token, now=now)
    plan = Plan(machine, progress, adds_server=bool(promoted))
    machine, config = plan.machine, plan.config
    if config.region != join_token.region:
        raise CliError(
            f'{config.origin("region")}This host is in region "{config.region}", but the token is for "{join_token.region}".'
        )
    ca_file = Path(config.tls.ca_file)
    changes_ca = not plan.is_new and exists(ca_file) and not _trusts(ca_file, join_token)
    was_rotated = changes_ca and succeeds(ca_pem, chain, ca_file.read_bytes())
    home = _home_cluster(plan) if changes_ca and not was_rotated else ""
    make_folders(machine)
    describe_adoption(plan, progress)
    if plan.is_new:
        preflight(plan.addresses.network, machine.config_dir, progress)
    if promoted:
        # Revocation follows the key, so both roles must have the same one.
        write(machine.key, promoted.machine.key.read_bytes(), 0o600)
    request = signing_request(private_key(Path(config.tls.key_file)), plan.addresses.names)
    node_facts = {"NodeName": config.name, "NodePool": config.client.node_pool}
    admission = ask_admission(
        join_token,
        ca_pem,
        role=machine.role,
        signing_request=request,
        node=node_facts if machine.client else None,
    )
    if home and home != admission.get("ClusterID"):
        raise _in_another_cluster(plan)
    service.stop(machine, as_service=as_service)
    if not _trusts(ca_file, join_token):
        write(ca_file, ca_pem)
    if not machine.server and (queries := list(filter(discovery.is_query, server_entries))):
        # A query can contain credentials.
        write(machine.queries_file, queries_text(queries), 0o600)
    _install(plan, admission, progress)
    if promoted:
        remove_file(promoted.machine.key)
        remove_file(promoted.machine.certificate)
    node = Member(machine, plan.addresses.http, config)
    wait_for_leader(node, as_service=as_service, process=start(machine, as_service=as_service))
    progress.report(
        f"This host has {'joined' if plan.is_new else 'rejoined'} the cluster as a {machine.what}: https://{node.address}\n"
        f"{how_it_runs(machine, as_service=as_service)}"
    )
    if machine.server:
        progress.report(
            "It becomes a voter once it has been in sync for 10 seconds:  nomadpy operator raft "
            "list-peers"
        )


def with_servers(join_token: JoinText, entries: Sequence[str], progress: Progress) -> JoinText:
    """Return the token with more servers ahead of its own. entries: as in `retry_join`, with the token's port by default."""
    ports = (split_host_port(address)[1] for address in join_token.servers)
    default_port = next(ports, Ports().http)
    addresses: list[str] = []
    for entry in entries:
        if not discovery.is_query(entry):
            host, port = split_host_port(entry)
            addresses.append(join_host_port(host, port or default_port))
            continue
        try:
            found = asyncio.run(discovery.look_up(entry))
        except discovery.DiscoveryError as error:
            progress.warn(f"Warning: {error}. Trying the servers in the token.")
            continue
        # A query returns RPC ports, if any.
        addresses += [join_host_port(split_host_port(a)[0], default_port) for a in found]
    return msgspec.structs.replace(
        join_token, servers=list(dict.fromkeys([*addresses, *join_token.servers]))
    )


def _resume(node: Member, progress: Progress, *, requested: Machine, as_service: bool) -> bool:
    """Start a member's agent if needed. Returns whether it is connected to the cluster."""
    was_running = service.running(node.machine)
    try:
        process = start(node.machine, as_service=as_service)
        if process is not None:
            node.wait_until_started(process)
        wait_for_leader(node, as_service=as_service, process=process, timeout_s=RECONNECT_S)
    except CliError:
        return False
    if node.config is not None:
        warn_of_ignored_flags(requested, node.config, progress)
    changes = [] if was_running else ["Its agent was not running and was started."]
    report_membership(node, "this", changes, progress)
    return True


def _install(plan: Plan, admission: dict[str, Any], progress: Progress) -> None:
    """Write the server's response to disk. The configuration comes last, because it marks the host as a member."""
    write(Path(plan.config.tls.cert_file), admission["Certificate"])
    # It may list only CAs and servers that no longer exist. The agent fetches it again when it starts.
    remove_file(Path(plan.config.data_dir, trust_file.FILE))
    if introduction := admission.get("Introduction"):
        # With a state directory but no record, the agent would choose its address as old releases did.
        plan.addresses.network.record()
        state_dir = Path(plan.config.client.state_dir)
        state_dir.mkdir(mode=0o711, parents=True, exist_ok=True)
        write(state_dir / INTRO_TOKEN_FILE, introduction, 0o600)
    settings = admission.get("Settings") or {}
    if unknown := sorted(settings.keys() - {setting.name for setting in INHERITED}):
        progress.warn(
            f"Warning: this version does not support the cluster's settings {', '.join(unknown)}. "
            "Upgrade nomadpy on this host, then copy them from a server."
        )
    plan.write_defaults(settings)
    plan.write(admission["Servers"], datacenter=admission["Datacenter"])
    # Left by an interrupted `cluster init`, it would let this server bootstrap alone.
    remove_file(plan.machine.first_start)


def _trusts(ca_file: Path, token: JoinText) -> bool:
    """Return whether the file contains the CA that the token pins."""
    try:
        certificates = x509.load_pem_x509_certificates(ca_file.read_bytes())
    except FileNotFoundError, ValueError, x509.InvalidVersion:
        return False
    return any(
        certificate.fingerprint(hashes.SHA256()) == token.authority for certificate in certificates
    )


def _home_cluster(plan: Plan) -> str:
    """Return the cluster ID that the token's cluster must have for this host to accept another CA; "" for any.

    A cluster restored under a new CA keeps its ID. Any other cluster would stop this node's tasks.
    """
    if plan.machine.server and exists(raft_dir(plan.config)):
        raise _in_another_cluster(plan)
    home = stored_cluster_id(Path(plan.config.client.state_dir))
    if home == "":
        raise _in_another_cluster(plan)
    return home or ""


def _in_another_cluster(plan: Plan) -> CliError:
    machine = plan.machine
    if machine.server and exists(raft_dir(plan.config)):
        steps = f"stop its agent, rename {raft_dir(plan.config)} to keep it"
    else:
        steps = f"drain it, stop its agent, rename {machine.config_file} to {machine.config_file.name}.old"
    return CliError(
        f"This host is a {machine.what} in another cluster. Nothing was changed.\n"
        "If that cluster lost its servers, bring it back with `nomadpy cluster init -restore FILE`.\n"
        f"To move this host instead, {steps}, and rerun this command. Its host volumes stay in place."
    )
