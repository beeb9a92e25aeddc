"""`node revoke`, `cluster revoke`, `cluster revocations`, `cluster rotate-ca`, `cluster import-ca` and `cluster ca`."""

from pathlib import Path
from typing import Any

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.api_client.monitoring import ca_rotation
from nomadpy.api_client.settings import format_command
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.flags import Flag, text
from nomadpy.cli.core.output import pairs, say, section, short, stamp_text, table, warn

Row = dict[str, Any]


@command(
    "node revoke [options] <node>",
    "Permanently lock a client or server out of the cluster, by name or ID.\n"
    "Its connections are closed, its certificates are rejected, and its allocations are rescheduled. "
    "Firewall rules that setup added for it are removed from the hosts for which this machine has an SSH login.",
    flags=(Flag("force", "If other nodes share its certificate, revoke them too."), JSON),
    operands=(1, 1),
)
def revoke_node(call: Call) -> int:
    """Revoke an agent."""
    if not call.operand().strip():
        raise UsageError("Specify the name or ID of a client or server")
    from nomadpy.provisioning import inventory
    from nomadpy.provisioning.progress import Progress
    from nomadpy.provisioning.remote.former_addresses import close_firewalls
    from nomadpy.provisioning.remote.hosts import Connections, SshAccess

    try:
        members, problem = inventory.members(call.client), ""
    except CliError as error:  # This must not delay a revocation.
        members, problem = [], str(error)
    ids = _revoke(call, {"Node": call.operand(), "Force": call.options.on("force")})
    if problem:
        warn(f"Warning: {problem}\nRemove any firewall rules that allow traffic from this host.")
    if addresses := {member.address for member in members if member.id in ids}:
        progress = Progress(warn)
        with Connections(SshAccess(), progress) as connections:
            close_firewalls(call.client, connections, addresses, progress)
    return 0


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
        _revoke(call, {"Serial": serial})
        return 0
    # The file may hold the private key too, which must not be sent.
    certificates = _certificates(Path(path))
    if not certificates:
        raise CliError(f"{path} does not contain a PEM certificate.")
    _revoke(call, {"Certificate": certificates[0].decode(errors="replace")})
    return 0


def _revoke(call: Call, body: Row) -> set[str]:
    """Print the result, and return the revoked IDs."""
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
    return {entry["ID"] for entry in response["Revoked"]}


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
    "Starting a rotation deletes all join tokens, including those in launch templates.",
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
        status = client.get(ca_rotation.ROTATION, doing="querying the CA rotation")
        if not call.formatted(status):
            _show_status(client, status)
        return 0
    is_resumed = client.get(ca_rotation.ROTATION, doing="querying the CA rotation")["Phase"]
    pools = [] if is_resumed else ca_rotation.pools_with_tokens(client)
    status = ca_rotation.start(client, force=options.on("force"))
    for pool in pools:
        warn(f"Warning: {ca_rotation.template_advice(pool)}")
    if not options.on("detach"):
        status = ca_rotation.follow(client, status, (lambda _: None) if call.wants_data else say)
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
        "Earlier join tokens no longer work, including those in launch templates. To update a copy of the CA file, run: "
        + format_command(client.settings, "cluster ca", ["-update"], namespace="")
    )
    say("Earlier snapshots contain the old CA, so save a new one.")
    _show_leftovers(client, status)
    return 0


def _show_status(client: Client, status: Row) -> None:
    phase = status["Phase"]
    has_rotated = bool(phase or status["Retired"])
    rows = [
        (
            "Status",
            ca_rotation.PHASES.get(phase, phase)
            or ("Complete" if has_rotated else "Never rotated"),
        ),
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
    if not call.options.on("update"):
        say(b"".join(ca_rotation.current_certificates(call.client, ())).decode().rstrip())
        return 0
    if name:
        from nomadpy.provisioning.local.files import write

        path = Path(name).resolve()
        before = _certificates(path)
        after = ca_rotation.current_certificates(call.client, before)
        if has_changed := after != before:
            write(path, b"".join(after))
    else:
        name = f'context "{call.client.settings.context}"'
        has_changed = ca_rotation.update_context(call.client)
    say(f"Updated {name}" if has_changed else f"{name} is up to date")
    return 0


def _certificates(path: Path) -> list[bytes]:
    from nomadpy.pki.pem import plain_pem

    try:
        return ca_rotation.CERTIFICATE.findall(plain_pem(path.read_bytes()))
    except OSError as cause:
        raise CliError(f"Error reading {path}: {cause.strerror}") from cause


@command(
    "cluster import-ca [options] <certificate> <key>",
    "Give a cluster that was installed by hand the CA that signed its certificates, so that hosts can use join tokens.\n\n"
    "The servers store the key encrypted, and it cannot be removed. It is sent only to an agent that has a certificate from that CA.",
    examples=("nomadpy cluster import-ca nomad-agent-ca.pem nomad-agent-ca-key.pem",),
    operands=(2, 2),
)
def import_ca(call: Call) -> int:
    """Store the cluster's CA."""
    from nomadpy.provisioning import ca_import

    certificate, key = map(Path, call.operands)
    ca_import.import_ca(call.client.settings, certificate, key)
    say("The cluster can now issue certificates. To add a host, run: nomadpy cluster token create")
    return 0
