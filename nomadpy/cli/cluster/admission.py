"""The steps of `cluster join`. Each looks at what is there, so the whole can be repeated after an interruption."""

from __future__ import annotations

from typing import Any

from nomadpy.cli.cluster.files import Addresses, key_of, make_folders, write
from nomadpy.cli.cluster.machine import Machine, configuration, defaults_text
from nomadpy.cli.cluster.newcomer import ask_admission, find_authority
from nomadpy.cli.cluster.preflight import preflight
from nomadpy.cli.cluster.service import running
from nomadpy.cli.cluster.standing import Member, how_it_runs, member, start, wait_for_leader
from nomadpy.cli.errors import CliError
from nomadpy.cli.output import say, warn
from nomadpy.config.cluster_defaults import new_cluster_settings
from nomadpy.pki.join_token import JoinText
from nomadpy.pki.requests import fingerprint, signing_request


def enter(machine: Machine, said: JoinText, *, now: float, as_service: bool) -> None:
    """Make this machine a member of the token's cluster. now: seconds since 1970."""
    known = member(machine)
    if known is not None:
        _say_what_is_there(known, said, as_service=as_service)
        return
    authority = find_authority(said, now=now).certificate
    make_folders(machine)
    addresses = Addresses(machine, configuration(machine))
    preflight(addresses.network, machine.config_dir)
    request = signing_request(key_of(machine), addresses.names)
    admission = ask_admission(said, authority, role=machine.role, signing_request=request)
    machine = machine._replace(dc=machine.dc or _unusual(admission["Datacenter"]))
    write(machine.ca, authority)
    write(machine.certificate, admission["Certificate"])
    _inherit(machine, admission.get("Settings") or {})
    write(machine.config_file, configuration(machine, admission["Servers"]))
    start(machine, as_service=as_service)
    node = Member(machine, addresses.http)
    wait_for_leader(node, as_service=as_service)
    say(
        f"This machine has joined the cluster as {machine.what}: https://{node.address}\n"
        f"{how_it_runs(machine, as_service=as_service)}"
    )
    if machine.server:
        say("It votes as soon as it has kept up for ten seconds: nomadpy operator raft list-peers")


def _inherit(machine: Machine, settings: dict[str, Any]) -> None:
    if unknown := sorted(settings.keys() - new_cluster_settings().keys()):
        warn(
            f"Warning: this version does not support the cluster's settings {', '.join(unknown)}. "
            "Upgrade nomadpy on this host, then copy them from a server."
        )
    if settings and not machine.defaults_file.exists():
        write(machine.defaults_file, defaults_text(settings))


def _unusual(datacenter: str) -> str:
    return "" if datacenter == "dc1" else datacenter


def _say_what_is_there(node: Member, said: JoinText, *, as_service: bool) -> None:
    if fingerprint(node.machine.ca.read_bytes()) != said.authority:
        raise CliError(
            f"This machine is part of another cluster, as {node.machine.what}: https://{node.address}\n"
            "Nothing was changed. To move it, drain it and stop its agent, then remove "
            f"{node.machine.config_file} and {node.machine.data_dir}."
        )
    was_running = running(node.machine)
    start(node.machine, as_service=as_service)
    say(
        f"This machine is part of this cluster already, as {node.machine.what}: https://{node.address}\n"
        f"{'Nothing was changed.' if was_running else 'Its agent did not run, and was started.'}"
    )
