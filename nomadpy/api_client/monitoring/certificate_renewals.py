"""Replace ingress certificates and their keys. Functions raise CliError."""

from collections.abc import Sequence
from typing import Any

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.monitoring.retrying_reads import RetryingReader

Row = dict[str, Any]

CERTIFICATES = "/v1/ingress/certificates"
ISSUED = ("acme", "cluster")
"""The sources that the cluster can renew from."""


def renew(client: Client, certificates: Sequence[Row], *, waits: bool = True) -> list[str]:
    """Renew the listed certificates that the cluster has obtained itself, and return the failures."""
    issued = {(row["Namespace"], row["Name"]) for row in certificates if row["Source"] in ISSUED}
    for namespace, name in sorted(issued):
        path = f"/v1/ingress/certificate/{escaped(name)}/renew"
        client.put(path, None, {"namespace": namespace}, doing=f"renewing {name}")
        client.report(f'Renewing "{name}"')
    return _await_renewals(client, issued) if waits else []


def upload_advice(certificate: Row) -> str:
    """Return how to replace a certificate that the cluster cannot renew."""
    return (
        f'"{certificate["Name"]}" in namespace {certificate["Namespace"]} has an uploaded key. '
        "Replace it with `nomadpy ingress certificate upload`."
    )


def _await_renewals(client: Client, waiting: set[tuple[str, str]]) -> list[str]:
    """Return the errors. waiting: namespaces and host names."""
    problems, index = [], 0
    while waiting:
        rows, index = RetryingReader(client, client.warn).get_indexed(
            CERTIFICATES,
            {"index": index, "wait": "10s"},
            doing="listing certificates",
        )
        rows = [
            row
            for row in rows
            if (row["Namespace"], row["Name"]) in waiting and row["Source"] in ISSUED
        ]
        waiting = set()
        for row in rows:
            if row["Status"] in ("pending", "renewing"):
                waiting.add((row["Namespace"], row["Name"]))
            elif row["Status"] == "failing":
                problems.append(f'Failed to renew "{row["Name"]}", and will retry: {row["Error"]}')
            elif row["Status"] == "unused":
                client.report(f'Dropped the unused certificate of "{row["Name"]}"')
            else:
                client.report(f'Renewed "{row["Name"]}"')
    return problems
