"""The `job history` command, which lists job versions, their deployments, and their differences."""

import json
from operator import itemgetter
from typing import Any

from nomadpy.api_client.client import escaped
from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.cli.core.command import JSON, VERBOSE, Call, command
from nomadpy.cli.core.flags import Flag, number, text
from nomadpy.cli.core.id_lookup import find_job, in_namespace
from nomadpy.cli.core.output import pairs, say, stamp
from nomadpy.jobspec.diff_text import diff_lines
from nomadpy.runtime.printable import each_line

Row = dict[str, Any]


@command(
    "job history [options] <job>",
    "List a job's versions, newest first, with the result of each one's deployment.",
    flags=(
        Flag("p", "Show the diff between each version and the previous one."),
        number("diff-version", "Show the diff between each version and this version.", "version"),
        text(
            "diff-tag", "Show the diff between each version and the version with this tag.", "tag"
        ),
        Flag("full", "Show the full job definition for each version."),
        text("version", "Show only this version.", "version"),
        JSON,
        VERBOSE,
    ),
    operands=(1, 1),
    examples=("nomadpy job history -p web",),
)
def history(call: Call) -> int:
    """Show a job's version history."""
    options = call.options
    base, tag = options.number("diff-version"), options.text("diff-tag")
    if base is not None and tag:
        raise UsageError("-diff-version and -diff-tag are mutually exclusive")
    stub = find_job(call.client, call.operand())
    query = {
        **in_namespace(stub),
        "diffs": options.on("p") or base is not None or bool(tag) or None,
        "diff_version": base,
        "diff_tag": tag or None,
    }
    path = f"/v1/job/{escaped(stub['ID'])}"
    response = call.client.get(f"{path}/versions", query, doing="querying job versions")
    versions = response["Versions"] or []
    # The oldest version has no predecessor, so there may be one fewer diff than versions.
    diffs = [*(response.get("Diffs") or []), *[None] * len(versions)]
    entries = list(zip(versions, diffs, strict=False))
    if requested := options.text("version"):
        entries = [entry for entry in entries if str(entry[0]["Version"]) == requested]
        if not entries:
            raise CliError(f'Job "{stub["ID"]}" has no version {requested}')
    if call.formatted([version for version, _ in entries]):
        return 0
    listed = call.client.get(
        f"{path}/deployments", in_namespace(stub), doing="querying deployments"
    )
    deployments = {
        deployment["JobVersion"]: deployment
        for deployment in sorted(listed or [], key=itemgetter("CreateIndex"))
    }
    say(
        "\n\n".join(
            _block(version, diff, deployments.get(version["Version"]), full=options.on("full"))
            for version, diff in entries
        )
    )
    return 0


def _block(version: Row, diff: Row | None, deployment: Row | None, *, full: bool) -> str:
    """Format one version."""
    rows: list[tuple[str, object]] = [
        ("Version", version["Version"]),
        ("Stable", version["Stable"]),
        ("Submit Date", stamp(version["SubmitTime"])),
    ]
    if tag := version.get("VersionTag"):
        rows.append(("Tag Name", tag["Name"]))
    if deployment is not None:
        reason = f" ({deployment['StatusDescription']})" if deployment["Status"] == "failed" else ""
        rows.append(("Deployment", deployment["Status"] + reason))
    parts = [pairs(rows)]
    if diff is not None:
        unchanged = diff["Type"] == "None"
        parts.append("No differences" if unchanged else f"Diff:\n{each_line(diff_lines(diff))}")
    if full:
        parts.append(json.dumps(version, indent=4, ensure_ascii=False))
    return "\n".join(parts)
