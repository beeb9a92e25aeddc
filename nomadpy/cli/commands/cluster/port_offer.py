"""Offer to close dynamic ports after a host with a public address was set up."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.cli.core.output import agreed, say, warn
from nomadpy.config.interfaces import host_ip_addresses
from nomadpy.doctor.exposure import CLOSE_COMMAND, PATH
from nomadpy.models.network.addresses import destination_of
from nomadpy.models.network.perimeter import DYNAMIC_PORTS_SETTING, NONE
from nomadpy.provisioning.local.machine import Machine

_SETTINGS = "/v1/cluster/settings"


def any_public(addresses: Iterable[str]) -> bool:
    """Whether any of them is a public IP address."""
    return any(ip is not None and ip.is_global for ip in map(destination_of, addresses))


def offer_closed_ports(client: Client, addresses: Iterable[str], *, may_prompt: bool) -> None:
    """Change the setting only if the user agrees at a terminal, so that a script's jobs stay reachable.

    addresses: known addresses of the new hosts. Behind a cloud's NAT, a host does not know its public one.
    """
    try:
        if DYNAMIC_PORTS_SETTING in client.get(_SETTINGS)["Settings"]:
            return
        if not any_public(addresses) and not client.get(PATH)["PublicNodes"]:
            return
        say(
            "\nA host has a public address, so the internet can reach its jobs' dynamic ports.\n"
            "Closing them does not affect the ingress, published services, static ports or traffic between nodes."
        )
        is_interactive = may_prompt and sys.stdin.isatty() and sys.stdout.isatty()
        if is_interactive and agreed("Close dynamic ports to machines outside the cluster?"):
            client.put(_SETTINGS, {"Set": {DYNAMIC_PORTS_SETTING: NONE}}, doing="closing ports")
            say(
                f"Set {DYNAMIC_PORTS_SETTING}={NONE}. To see what is open: nomadpy network exposure"
            )
        else:
            say(f"To close them, run: {CLOSE_COMMAND}")
    except CliError as error:  # The setup itself has succeeded.
        warn(
            f"Warning: dynamic ports may be open to the internet. To close them, run: {CLOSE_COMMAND}\n{error}"
        )


def offer_on_this_host(client: Client, machine: Machine) -> None:
    """Make the offer after a cluster was created here, if this host has a public address."""
    addresses = [machine.advertise, machine.public_address, *host_ip_addresses()]
    if os.geteuid() == 0 and any_public(addresses):
        offer_closed_ports(client, addresses, may_prompt=True)
