"""The `ingress certificate` commands."""

from nomadpy.api_client.client import escaped
from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.api_client.monitoring import certificate_renewals
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.flags import Flag
from nomadpy.cli.core.output import say, section, stamp, table
from nomadpy.local.text_input import read_file
from nomadpy.runtime.printable import each_line


@command(
    "ingress certificate list [options]",
    "List the certificates of ingress host names, and the errors of those that are failing.",
    flags=(JSON,),
)
def list_(call: Call) -> int:
    """List ingress certificates."""
    certificates = call.client.get("/v1/ingress/certificates", doing="listing certificates")
    if call.formatted(certificates):
        return 0
    rows = [
        [
            certificate["Name"],
            certificate["Namespace"],
            certificate["Source"],
            certificate["Status"],
            stamp(certificate["ExpiryTime"]) if certificate["ExpiryTime"] else "",
            ", ".join(certificate["Jobs"]),
        ]
        for certificate in certificates
    ]
    say(
        table("Name|Namespace|Source|Status|Expires|Jobs", rows)
        if rows
        else "No certificates found"
    )
    errors = [
        f"{certificate['Name']}: {certificate['Error']}"
        + (
            f" (next attempt at {stamp(certificate['RetryTime'])})"
            if certificate["RetryTime"]
            else ""
        )
        for certificate in certificates
        if certificate["Status"] == "failing"
    ]
    if errors:
        section("Errors", each_line(errors))
    return 0


@command(
    "ingress certificate upload [options] <name> <chain> [<key>]",
    "Create or replace a certificate that ingress blocks in the namespace can use. The files are PEM, with the site's "
    "certificate first and an unencrypted key. Omit the key if the first file contains it.",
    operands=(2, 3),
    examples=("nomadpy ingress certificate upload shop fullchain.pem privkey.pem",),
)
def upload(call: Call) -> int:
    """Upload a certificate."""
    name, *paths = call.operands
    texts = [read_file(path) for path in paths]
    body = {"Name": name, "Certificate": texts[0], "PrivateKey": texts[-1]}
    call.client.put(_path(name), body, doing="uploading certificate")
    say(f'Uploaded certificate "{name}"')
    return 0


@command(
    "ingress certificate delete [options] <name>",
    "Delete an uploaded certificate that no job uses.",
    operands=(1, 1),
)
def delete(call: Call) -> int:
    """Delete an uploaded certificate."""
    call.client.delete(_path(call.operand()), doing="deleting certificate")
    say(f'Deleted certificate "{call.operand()}"')
    return 0


@command(
    "ingress certificate retry [options] <host>",
    "Retry a failed ACME order now, for example after you have corrected a DNS record. If no order has failed, the certificate is renewed.",
    operands=(1, 1),
)
def retry(call: Call) -> int:
    """Retry a failed order."""
    call.client.put(f"{_path(call.operand())}/retry", doing="retrying order")
    say(f'Retrying the order for "{call.operand()}"')
    return 0


@command(
    "ingress certificate renew [options] [<host>]",
    "Replace a certificate and its key now, for example because it was revoked or leaked. The old one is served until "
    "the new one is issued. Exits with 1 if an order fails, or if an uploaded certificate needs replacing.",
    flags=(
        Flag("all", "Renew every certificate in the namespace."),
        Flag("detach", "Do not wait for the new certificates."),
    ),
    operands=(0, 1),
    examples=("nomadpy ingress certificate renew -all -namespace '*'",),
)
def renew(call: Call) -> int:
    """Renew certificates."""
    host = call.operand().lower()
    if call.options.on("all") == bool(host):
        raise UsageError("specify either a host name or -all")
    listed = call.client.get("/v1/ingress/certificates", doing="listing certificates")
    chosen = [row for row in listed if not host or row["Name"] == host]
    if not chosen:
        if host:
            raise CliError(
                f'Host name "{host}" has no certificate. See `nomadpy ingress certificate list`.'
            )
        say("No certificates found")
    problems = certificate_renewals.renew(call.client, chosen, waits=not call.options.on("detach"))
    problems += [
        certificate_renewals.upload_advice(row)
        for row in chosen
        if row["Source"] == "uploaded"
        or (host and row["Source"] not in certificate_renewals.ISSUED)
    ]
    if problems:
        raise CliError("\n".join(problems))
    return 0


def _path(name: str) -> str:
    return f"/v1/ingress/certificate/{escaped(name)}"
