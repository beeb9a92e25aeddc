"""`node revoke`, `cluster revoke`, `cluster revocations`, `cluster rotate-ca` and `cluster ca`."""

from __future__ import annotations

import re
import time
from pathlib import Path
from typing import Any

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.flags import Flag, UsageError, text
from nomadpy.cli.core.hints import format_command
from nomadpy.cli.core.output import pairs, say, section, short, stamp_text, table, warn

Row = dict[str, Any]

ROTATION = "/v1/cluster/ca-rotation"
POLL_S = 0.5
MAX_FAILED_POLLS = 120
NAMED_AGENTS = 5
_CERTIFICATE = re.compile(rb"-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----\n?", re.DOTALL)
_PHASES = {
    "trust": "Step 1 of 3: distributing the new CA",
    "reissue": "Step 2 of 3: reissuing certificates",
    "retire": "Step 3 of 3: retiring the old CA",
}


@command(
    "node revoke [options] <node>",
    "Permanently lock a client or server out of the cluster, by name or ID.\n"
    "Its connections are closed, its certificates are rejected, and its allocations are rescheduled.",
    flags=(Flag("force", "If other nodes share its certificate, revoke them too."), JSON),
    operands=(1, 1),
)
def revoke_node(call: Call) -> int:
    """Revoke an agent."""
    if not call.operand().strip():
        raise UsageError("Specify the name or ID of a client or server")
    return _revoke(call, {"Node": call.operand(), "Force": call.options.on("force")})


@command(
    "cluster revoke [options]",
    "Permanently revoke a user certificate. For a client or server, use `node revoke`.",
    flags=(
        text("cert", "The certificate. Others with the same key are revoked too.", "path"),
        text("serial", "The certificate's serial number, in hexadecimal.", "hex"),
        JSON,
    ),
)
def revoke_certificate(call: Call) -> int:
    """Revoke a certificate."""
    path, serial = call.options.text("cert"), call.options.text("serial")
    if bool(path) == bool(serial):
        raise UsageError("Specify either -cert or -serial")
    if serial:
        return _revoke(call, {"Serial": serial})
    # The file may hold the private key too, which must not be sent.
    certificates = _certificates(Path(path))
    if not certificates:
        raise CliError(f"{path} does not contain a PEM certificate.")
    return _revoke(call, {"Certificate": certificates[0].decode(errors="replace")})


def _revoke(call: Call, body: Row) -> int:
    response = call.client.put("/v1/cluster/revoke", body, doing="revoking")
    if not call.formatted(response):
        for entry in response["Revoked"]:
            if entry["Kind"] == "certificate":
                say(f"Revoked certificate {entry['Serial']}")
            else:
                say(f"Revoked {entry['Kind']} {entry['Name']} ({short(entry['ID'])})")
    if any(entry["Kind"] == "client" for entry in response["Revoked"]):
        renew = format_command(
            call.client.settings, "ingress certificate renew", ["-all"], namespace="*"
        )
        warn(
            "A client holds its jobs' secrets and the keys of all ingress certificates. "
            f"If it was compromised, change those secrets, and run: {renew}"
        )
    for warning in response["Warnings"]:
        warn(f"Warning: {warning}")
    return 0


@command(
    "cluster revocations [options]",
    "List revoked clients, servers and certificates.",
    flags=(JSON,),
)
def revocations(call: Call) -> int:
    """List revocations."""
    entries = call.client.get("/v1/cluster/revocations", doing="listing revocations")
    if not call.formatted(entries):
        rows = [
            [entry["Kind"], entry["Name"], entry["ID"], stamp_text(entry["RevokeTime"])]
            for entry in entries
        ]
        say(table("Type|Name|ID or Serial|Revoked", rows) if rows else "No revocations")
    return 0


@command(
    "cluster rotate-ca [options]",
    "Replace the cluster's CA and every agent's certificate, without restarting agents or tasks.\n"
    "The servers carry out the rotation. If one is in progress, this command resumes following it.\n"
    "Starting a rotation deletes all join tokens.",
    flags=(
        Flag("detach", "Start the rotation and return without waiting."),
        Flag("status", "Show the status without starting a rotation."),
        Flag("force", "Do not wait for offline clients, which then have to rejoin."),
        JSON,
    ),
)
def rotate_ca(call: Call) -> int:
    """Start or follow a rotation."""
    client, options = call.client, call.options
    if options.on("status"):
        if options.on("detach") or options.on("force"):
            raise UsageError("-status cannot be combined with -detach or -force")
        status = client.get(ROTATION, doing="querying the CA rotation")
        if not call.formatted(status):
            _show_status(client, status)
        return 0
    query = {"force": True} if options.on("force") else None
    status = client.put(ROTATION, query=query, doing="rotating the CA")
    if not options.on("detach"):
        status = _follow(client, status, quiet=call.wants_data)
    if call.formatted(status):
        return 0
    if status["Phase"]:
        say(
            "The CA rotation is in progress. To check on it, run: "
            + format_command(client.settings, "cluster rotate-ca", ["-status"], namespace="")
        )
        return 0
    say(f"The CA rotation is complete. New CA: SHA-256 {status['Fingerprint']}")
    say(
        "Earlier join tokens no longer work. To update a copy of the CA file, run: "
        + format_command(client.settings, "cluster ca", ["-update"], namespace="")
    )
    say("Earlier snapshots contain the old CA, so save a new one.")
    _show_leftovers(client, status)
    return 0


def _follow(client: Client, status: Row, *, quiet: bool) -> Row:
    last_printed, failures = "", 0
    while status["Phase"]:
        if not quiet and (line := _progress(status)) != last_printed:
            say(last_printed := line)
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


def _progress(status: Row) -> str:
    lines = [_PHASES.get(status["Phase"], "In progress")]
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


def _show_status(client: Client, status: Row) -> None:
    phase = status["Phase"]
    has_rotated = bool(phase or status["Retired"])
    rows = [
        ("Status", _PHASES.get(phase, phase) or ("Complete" if has_rotated else "Never rotated")),
        ("Signing CA", f"SHA-256 {status['Fingerprint']}"),
    ]
    if has_rotated:
        rows.append(("Started", stamp_text(status["StartTime"])))
    if has_rotated and not phase:
        rows.append(("Finished", stamp_text(status["FinishTime"])))
    say(pairs(rows))
    if status["Waiting"]:
        section("Waiting For", _agents(status["Waiting"]))
    _show_leftovers(client, status)


def _show_leftovers(client: Client, status: Row) -> None:
    if status["LeftBehind"]:
        section("Left Behind", _agents(status["LeftBehind"]))
        say(
            "These agents missed the rotation. Run `nomadpy cluster join` on each with a new token."
        )
    if status["Exposed"] and not status["Phase"]:
        warn(
            "Warning: A revoked server holds the key of the current CA. Run: "
            + format_command(client.settings, "cluster rotate-ca", namespace="")
        )


def _agents(agents: list[Row]) -> str:
    rows = [[short(agent["ID"]), agent["Name"], agent["Role"], agent["Reason"]] for agent in agents]
    return table("ID|Name|Role|Reason", rows)


@command(
    "cluster ca [options]",
    "Print the CA certificates that the cluster's agents trust.",
    flags=(
        Flag(
            "update",
            "Write them to the context, or to the file in -ca-cert or NOMAD_CACERT, replacing retired CAs.",
        ),
    ),
)
def ca(call: Call) -> int:
    """Print or save the CAs."""
    name = call.client.settings.ca_cert
    if call.options.on("update") and not (name or call.client.settings.ca_pem):
        raise UsageError("-update requires -ca-cert or NOMAD_CACERT, or a context with a CA")
    response = call.client.get("/v1/cluster/authority", doing="querying the CA")
    trusted = response.get("Trusted") or [response["Certificate"]]
    if not call.options.on("update"):
        say("".join(trusted).rstrip())
        return 0
    from nomadpy.api_client.contexts import get_context, save_context
    from nomadpy.provisioning.local.files import write

    path, current = Path(name).resolve(), [pem.encode() for pem in trusted]
    managed = [*current, *(pem.encode() for pem in response.get("Retired") or ())]
    context = None if name else get_context(call.client.settings.context)
    before = _CERTIFICATE.findall(context.ca_pem.encode()) if context else _certificates(path)
    after = [*current, *(pem for pem in before if pem not in managed)]
    if context:
        name = f'context "{context.name}"'
        save_context(context._replace(ca_pem=b"".join(after).decode()))
    elif after != before:
        write(path, b"".join(after))
    say(f"{name} is up to date" if after == before else f"Updated {name}")
    return 0


def _certificates(path: Path) -> list[bytes]:
    from nomadpy.pki.pem import plain_pem

    try:
        return _CERTIFICATE.findall(plain_pem(path.read_bytes()))
    except OSError as cause:
        raise CliError(f"Error reading {path}: {cause.strerror}") from cause
