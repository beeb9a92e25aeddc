"""The `ingress certificate` commands."""

from __future__ import annotations

from nomadpy.api_client.client import escaped
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.output import each_line, say, section, stamp, table
from nomadpy.cli.files.text_input import read_file


@command(
    "ingress certificate list [options]",
    "List the certificates of ingress host names, and the errors of those that are failing.",
    flags=(JSON,),
)
def list_(call: Call) -> int:
    """List ingress certificates."""
    found = call.client.get("/v1/ingress/certificates", doing="listing certificates")
    if call.formatted(found):
        return 0
    rows = [
        [
            one["Name"],
            one["Namespace"],
            one["Source"],
            one["Status"],
            stamp(one["ExpiryTime"]) if one["ExpiryTime"] else "",
            ", ".join(one["Jobs"]),
        ]
        for one in found
    ]
    say(
        table("Name|Namespace|Source|Status|Expires|Jobs", rows)
        if rows
        else "No certificates found"
    )
    errors = [
        f"{one['Name']}: {one['Error']}"
        + (f" (next attempt at {stamp(one['RetryTime'])})" if one["RetryTime"] else "")
        for one in found
        if one["Status"] == "failing"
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
    "Retry a failed ACME order now, for example after you have corrected a DNS record.",
    operands=(1, 1),
)
def retry(call: Call) -> int:
    """Retry a failed order."""
    call.client.put(f"{_path(call.operand())}/retry", doing="retrying order")
    say(f'Retrying the order for "{call.operand()}"')
    return 0


def _path(name: str) -> str:
    return f"/v1/ingress/certificate/{escaped(name)}"
