"""Check whether a silence's subject matches anything."""

import contextlib
from typing import Any

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError
from nomadpy.runtime.printable import one_line
lazy from nomadpy.hcl.suggest import did_you_mean


def unmatched_warning(client: Client, namespace: str, pattern: str, kind: str = "") -> str | None:
    """Return a warning if the silence would have no effect.

    A silence often precedes its alert, so an existing job, host or volume also counts as a match.
    """

    def read(path: str, **query: str) -> list[dict[str, Any]]:
        with contextlib.suppress(CliError):  # A token can silence what it cannot list.
            return client.get(path, {"namespace": namespace} | query) or []
        return []

    def matches(subject: str) -> bool:
        return subject.startswith(pattern[:-1]) if pattern.endswith("*") else subject == pattern

    alerts = read("/v1/alerts")
    if kinds := sorted({alert["Kind"] for alert in alerts if matches(alert["Subject"])}):
        if kind and kind not in kinds:
            return f"-kind {kind} matches none of the subject's current alerts: {', '.join(kinds)}"
        return None
    if pattern.startswith("job/"):
        first = read(
            "/v1/jobs", prefix=pattern.removeprefix("job/").removesuffix("*"), per_page="1"
        )
        if any(matches(f"job/{job['ID']}") for job in first):
            return None
    subjects = ["servers", "snapshots", *(alert["Subject"] for alert in alerts)]
    match pattern.partition("/")[0]:
        case "job":
            subjects += [f"job/{job['ID']}" for job in read("/v1/jobs")]
        case "host":
            subjects += [f"host/{node['Name']}" for node in read("/v1/nodes")]
        case "volume":
            subjects += [f"volume/{volume['Name']}" for volume in read("/v1/volumes", type="host")]
    if any(map(matches, subjects)):
        return None
    hint = did_you_mean(pattern, subjects) or "Check its spelling and namespace."
    return one_line(f'"{pattern}" matches no current alert, job, node or volume. {hint}')
