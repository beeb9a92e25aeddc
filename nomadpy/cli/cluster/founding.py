"""The steps of `cluster init`. Each looks at what is there, so the whole can be repeated after an interruption."""

from __future__ import annotations

import re

from nomadpy.cli.cluster.files import Addresses, key_of, make_folders, write
from nomadpy.cli.cluster.machine import (
    FIRST_START_TEXT,
    Machine,
    admin_text,
    configuration,
    defaults_text,
)
from nomadpy.cli.cluster.preflight import preflight
from nomadpy.cli.cluster.service import running
from nomadpy.cli.cluster.standing import Member, how_it_runs, member, start, wait_for_leader
from nomadpy.cli.errors import ApiError
from nomadpy.cli.output import now_ns, say
from nomadpy.config.cluster_defaults import new_cluster_settings
from nomadpy.entropy import SystemEntropy
from nomadpy.errors import ConfigError
from nomadpy.pki.authority import create_ca, load_ca
from nomadpy.pki.ca import certify
from nomadpy.pki.requests import public_key_of

AUTHORITY_DAYS = 20 * 365
CERTIFICATE_DAYS = 90


def found(machine: Machine, *, as_service: bool) -> None:
    """Make the first machine of a cluster, and say how to go on."""
    known = member(machine)
    if known is not None:
        _say_what_is_there(known, as_service=as_service)
        return
    make_folders(machine)
    text = configuration(machine)
    addresses = Addresses(machine, text)
    preflight(addresses.network, machine.config_dir)
    secret = _admin_secret(machine) or SystemEntropy().uuid()
    if not running(machine):
        write(machine.first_start, FIRST_START_TEXT)
        write(machine.admin_file, admin_text(addresses.http, machine.ca, secret), 0o600)
        _certify(machine, addresses)
        # An operator may have edited it after an interrupted attempt.
        if not machine.defaults_file.exists():
            write(machine.defaults_file, defaults_text(new_cluster_settings()))
        write(machine.config_file, text)
    start(machine, as_service=as_service)
    node = Member(machine, addresses.http)
    wait_for_leader(node, as_service=as_service)
    _bootstrap(node, secret)
    _hand_over_authority(node, secret)
    machine.first_start.unlink()
    _say_how_to_go_on(node, secret, as_service=as_service)


def _admin_secret(machine: Machine) -> str:
    """The token of an earlier attempt: the cluster may know it already."""
    if not machine.admin_file.exists():
        return ""
    found = re.search(r"^export NOMAD_TOKEN=(\S+)$", machine.admin_file.read_text(), re.MULTILINE)
    return "" if found is None else found[1]


def _certify(machine: Machine, addresses: Addresses) -> None:
    """Make the authority and the server's certificate, unless an earlier attempt did."""
    certificate = machine.ca.read_bytes() if machine.ca.exists() else b""
    authority_key = machine.ca_key.read_bytes() if machine.ca_key.exists() else b""
    try:
        load_ca(certificate, authority_key)
    except ConfigError:
        certificate, authority_key = create_ca(days=AUTHORITY_DAYS, now_ns=now_ns())
        write(machine.ca_key, authority_key, 0o600)
        write(machine.ca, certificate)
    signed = certify(
        certificate,
        authority_key,
        public_key_of(key_of(machine)),
        machine.role,
        machine.region,
        names=addresses.names.dns,
        ips=addresses.names.ips,
        days=CERTIFICATE_DAYS,
        now_ns=now_ns(),
    )
    write(machine.certificate, signed)


def _bootstrap(node: Member, secret: str) -> None:
    try:
        node.client().put(
            "/v1/acl/bootstrap", {"BootstrapSecret": secret}, doing="switching access control on"
        )
    except ApiError:
        # Done by an earlier attempt when the token is good; else this says why not.
        node.client(secret).get("/v1/acl/token/self", doing="switching access control on")


def _hand_over_authority(node: Member, secret: str) -> None:
    """Give the authority's key to the cluster, which keeps it encrypted, and remove it here."""
    key = node.machine.ca_key
    if key.exists():
        authority = {"Certificate": node.machine.ca.read_text(), "Key": key.read_text()}
        node.client(secret).put("/v1/cluster/authority", authority, doing="keeping the authority")
        key.unlink()


def _say_how_to_go_on(node: Member, secret: str, *, as_service: bool) -> None:
    made = node.client(secret).put(
        "/v1/cluster/join-token", {"Role": "client"}, doing="making a join token"
    )
    say(
        f"The cluster runs. This machine is its first {node.machine.what}.\n"
        f"{how_it_runs(node.machine, as_service=as_service)}\n\n"
        f"Log in:  . {node.machine.admin_file}\n"
        f"In a browser, with the token in that file:  https://{node.address}/ui\n\n"
        "To add a machine that runs jobs, paste this there within an hour:\n\n"
        f"    nomadpy cluster join {made['Token']}\n\n"
        "To add a server:  nomadpy cluster token create -server"
    )


def _say_what_is_there(node: Member, *, as_service: bool) -> None:
    was_running = running(node.machine)
    start(node.machine, as_service=as_service)
    say(
        f"This machine is part of a cluster already, as {node.machine.what}: https://{node.address}\n"
        f"{'Nothing was changed.' if was_running else 'Its agent did not run, and was started.'}"
    )
    if node.machine.admin_file.exists():
        say(
            f"\nLog in:  . {node.machine.admin_file}\nTo add a machine:  nomadpy cluster token create"
        )
