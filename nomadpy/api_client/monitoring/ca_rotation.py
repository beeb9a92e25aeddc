"""Follow a rotation of the cluster's CA, and keep this machine's copy of the CA current. Functions raise CliError."""

import re
import time
from collections.abc import Callable, Sequence
from typing import Any

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
lazy from nomadpy.api_client.contexts import get_context, save_context

Row = dict[str, Any]

ROTATION = "/v1/cluster/ca-rotation"
JOIN_TOKENS = "/v1/cluster/join-tokens"
POLL_S = 0.5
MAX_FAILED_POLLS = 120
NAMED_AGENTS = 5
PHASES = {
    "trust": "Step 1 of 3: distributing the new CA",
    "reissue": "Step 2 of 3: reissuing certificates",
    "retire": "Step 3 of 3: retiring the old CA",
}
CERTIFICATE = re.compile(rb"-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----\n?", re.DOTALL)


def pools_with_tokens(client: Client) -> list[str]:
    """Return the node pools that have a join token, which is usually in a launch template. A rotation deletes it."""
    tokens = client.get(JOIN_TOKENS, doing="listing join tokens") or []
    return sorted({token["NodePool"] for token in tokens if token.get("NodePool")})


def template_advice(pool: str) -> str:
    """Return what to do once a pool's join tokens are deleted."""
    return (
        f'New machines cannot join node pool "{pool}" until its launch templates have a new token. '
        f"Create one after the rotation: nomadpy cluster token create -pool {pool}"
    )


def start(client: Client, *, force: bool) -> Row:
    """Start a rotation unless one is in progress, and return its status. force: do not wait for offline clients."""
    status: Row = client.put(
        ROTATION, query={"force": True} if force else None, doing="rotating the CA"
    )
    return status


def follow(client: Client, status: Row, report: Callable[[str], object]) -> Row:
    """Report a rotation's progress until it is complete, and return its last status."""
    reported, failures = "", 0
    while status["Phase"]:
        if (line := _progress(status)) != reported:
            report(reported := line)
        time.sleep(POLL_S)  # noqa: TID251
        try:
            status, failures = client.get(ROTATION, doing="querying the CA rotation"), 0
        except CliError as error:
            # A leader election or a restart of this agent does not stop the rotation.
            failures += 1
            if failures > MAX_FAILED_POLLS or error.is_rejection:
                raise CliError(
                    f"{error}\nThe rotation continues on the servers. To check on it, run: "
                    "nomadpy cluster rotate-ca -status"
                ) from error
    return status


def current_certificates(client: Client, saved: Sequence[bytes]) -> list[bytes]:
    """Return the CAs that the cluster trusts, and then those of `saved` that were never the cluster's."""
    response = client.get("/v1/cluster/authority", doing="querying the CA")
    current = [pem.encode() for pem in response.get("Trusted") or [response["Certificate"]]]
    managed = [*current, *(pem.encode() for pem in response.get("Retired") or ())]
    return [*current, *(pem for pem in saved if pem not in managed)]


def update_context(client: Client) -> bool:
    """Replace the retired CAs in the client's context, and return whether there were any."""
    context = get_context(client.settings.context)
    before = CERTIFICATE.findall(context.ca_pem.encode())
    after = current_certificates(client, before)
    save_context(context._replace(ca_pem=b"".join(after).decode()))
    return after != before


def _progress(status: Row) -> str:
    lines = [PHASES.get(status["Phase"], "In progress")]
    stuck = [agent for agent in status["Waiting"] if agent["Reason"] != "in progress"]
    lines += [
        f"  Waiting for {agent['Role']} {agent['Name']}: {agent['Reason']}"
        for agent in stuck[:NAMED_AGENTS]
    ]
    if len(stuck) > NAMED_AGENTS:
        lines.append(f"  Waiting for {len(stuck) - NAMED_AGENTS} more; see -status")
    if any(agent["Reason"] == "offline" for agent in stuck):
        lines.append(
            "  Start offline agents or revoke them. To skip offline clients, run this again with -force."
        )
    elif status["Waiting"] and not stuck:
        lines[0] += f" ({status['Agents'] - len(status['Waiting'])}/{status['Agents']} done)"
    return "\n".join(lines)
