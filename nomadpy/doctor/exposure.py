"""Summarize what machines outside the cluster can reach."""

from collections.abc import Iterable

from msgspec.structs import replace

from nomadpy.doctor.findings import Finding
from nomadpy.models.network.exposure import DYNAMIC, Exposure, OpenPort
from nomadpy.models.network.perimeter import DYNAMIC_PORTS_SETTING, NONE

PATH = "/v1/network/exposure"
CLOSE_COMMAND = f"nomadpy cluster set {DYNAMIC_PORTS_SETTING}={NONE}"
_DETAILS = "See `nomadpy network exposure`."
_MAX_NAMES, _MAX_PORTS = 5, 20


def endpoint(row: OpenPort) -> str:
    """Return text such as `*:443/tcp`."""
    address = f"[{row.address}]" if ":" in row.address else row.address
    return f"{address}:{row.port}/{row.protocol}"


def merge_nodes(rows: Iterable[OpenPort]) -> list[OpenPort]:
    """Combine the rows that differ only in their node."""
    nodes: dict[OpenPort, list[str]] = {}
    for row in rows:
        nodes.setdefault(replace(row, node=""), []).append(row.node)
    return [replace(row, node=_shortened(names, _MAX_NAMES)) for row, names in nodes.items()]


def check_exposure(exposure: Exposure) -> list[Finding]:
    """Name the open ports, and warn about those that are probably unintended."""
    findings = [Finding("exposure", "warn", problem, _DETAILS) for problem in exposure.problems]
    for row in merge_nodes(row for row in exposure.ports if row.warning):
        message = f"Job {row.namespace}/{row.job} is open at {endpoint(row)} on {row.node}"
        findings.append(Finding("exposure", "warn", message, row.warning))
    if jobs := [
        f"{row.namespace}/{row.job}"
        for row in exposure.ports
        if row.node in exposure.public_nodes
        and row.reason.startswith(DYNAMIC)
        and not row.protection
    ]:
        message = (
            f"Dynamic ports are open on hosts with a public address: {_shortened(jobs, _MAX_NAMES)}"
        )
        findings.append(
            Finding("exposure", "warn", message, f"To close them, run `{CLOSE_COMMAND}`.")
        )
    if not exposure.problems:
        ports = _shortened((str(row.port) for row in exposure.ports), _MAX_PORTS)
        message = f"Ports open outside the cluster: {ports or 'none'}. {_DETAILS}"
        findings.append(Finding("exposure", "ok", message))
    return findings


def _shortened(words: Iterable[str], limit: int) -> str:
    distinct = list(dict.fromkeys(words))
    omitted = len(distinct) - limit
    return ", ".join(distinct[:limit]) + (f" and {omitted} more" if omitted > 0 else "")
