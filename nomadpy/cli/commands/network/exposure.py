"""`network exposure`: list what machines outside the cluster can reach."""

import msgspec

from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.flags import text
from nomadpy.cli.core.output import say, section, table
from nomadpy.doctor.exposure import PATH, check_exposure, endpoint, merge_nodes
from nomadpy.models.network.exposure import Exposure
from nomadpy.runtime.printable import each_line


@command(
    "network exposure [options]",
    "List every port that a machine outside the cluster can reach, with its job, the reason why it is open, and "
    "what protects it. Each agent reports its host's sockets, so the list includes other programs. It does not "
    "account for firewalls in front of the hosts.\n\n"
    "The exit code is 2 if a host did not report, or cannot fully protect its private ports.",
    flags=(text("node", "List only the host with this name.", "name"), JSON),
    operands=(0, 0),
    examples=("nomadpy network exposure",),
)
def exposure(call: Call) -> int:
    """List the open ports."""
    body = call.client.get(PATH, {"node": call.options.text("node")}, doing="listing open ports")
    report = msgspec.convert(body, Exposure)
    if not call.formatted(body):
        _print(report)
    return 2 if report.problems else 0


def _print(report: Exposure) -> None:
    rows = [
        [
            endpoint(row),
            row.node,
            f"{row.namespace}/{row.job}" if row.job else "-",
            row.reason,
            row.protection or "nothing",
        ]
        for row in merge_nodes(report.ports)
    ]
    if rows:
        say(table("Address|Nodes|Job|Why It Is Open|Protected By", rows))
    elif not report.problems:
        say("No port is open to machines outside the cluster.")
    if report.trusted_sources:
        say(f"\nThese sources can also reach private ports: {', '.join(report.trusted_sources)}")
    findings = check_exposure(msgspec.structs.replace(report, problems=[]))
    warnings = [f"{finding.message}. {finding.fix}" for finding in findings if finding.is_problem]
    if warnings or report.problems:
        section("Warnings", each_line([*report.problems, *warnings]))
