"""The `job explain` and `eval explain` commands, which explain placement decisions and suggest fixes."""

import os
from typing import Any

from nomadpy.api_client.client import escaped
from nomadpy.api_client.errors import ApiError
from nomadpy.api_client.monitoring.placement import waits
from nomadpy.api_client.monitoring.task_failure import troubles
from nomadpy.cli.commands.node.load import LOAD_HEADER, load_rows, tasks_use
from nomadpy.cli.core.command import JSON, VERBOSE, Call, command
from nomadpy.cli.core.flags import number
from nomadpy.cli.core.id_lookup import find_eval, find_job, in_namespace
from nomadpy.cli.core.output import say, section, short, table, warn
from nomadpy.cli.files import job_file
from nomadpy.models.nodes.outside_load import Load
from nomadpy.runtime.printable import each_line

Row = dict[str, Any]

_NODES = number(
    "nodes",
    "The number of nodes to list for each group with unplaced allocations. Defaults to 5.",
    "num",
)
UNPLACED = 2


@command(
    "job explain [options] <job>",
    "Explain where a job's allocations were placed and why any others could not be. "
    "If you pass a job file, the command checks placement without running the job.\n\n"
    "The exit code is 0 if all allocations are or would be placed, and 2 otherwise.",
    flags=(JSON, _NODES, VERBOSE),
    operands=(1, 1),
    examples=("nomadpy job explain web",),
)
def job(call: Call) -> int:
    """Explain a registered job or a job file."""
    operand = call.operand()
    if os.path.isfile(operand):
        return _explain_file(call, operand)
    stub = find_job(call.client, operand)
    path = f"/v1/job/{escaped(stub['ID'])}/explain"
    query = {"namespace": stub["Namespace"], "nodes": str(_node_limit(call))}
    explanation = call.client.get(path, query, doing="explaining job")
    if not call.wants_data:
        _show_failures(call, stub)
    return _show(call, explanation)


def _explain_file(call: Call, name: str) -> int:
    job_spec, settings = job_file.read(name).job, call.client.settings
    query = job_file.place(job_spec, settings.namespace, settings.region)
    path, body = f"/v1/job/{escaped(job_spec['ID'])}", {"Job": job_spec}
    explanation = call.client.put(f"{path}/explain", body, query, doing="explaining job")
    status = _show(call, explanation)
    stuck = any(group["Missing"] and group["Suggestions"] for group in explanation["Groups"] or [])
    if status == 0 or stuck or explanation.get("WaitsFor") or explanation.get("Failure"):
        return status
    # An explanation covers only whether one more allocation fits. Checking all of them takes a plan.
    try:
        failed = call.client.put(f"{path}/plan", body, query, doing="during plan")["FailedTGAllocs"]
    except ApiError as error:
        warn(str(error))
        return UNPLACED
    if not call.wants_data:
        partly = "Some allocations would not be placed. Run `nomadpy job plan` to see how many."
        say("\n" + (partly if failed else "All allocations would be placed."))
    return UNPLACED if failed else 0


@command(
    "eval explain [options] <evaluation>",
    "Show an evaluation's result and explain what currently prevents its job from being placed.\n\n"
    "The exit code is 0 if all allocations are placed, and 2 otherwise.",
    flags=(JSON, _NODES, VERBOSE),
    operands=(1, 1),
)
def evaluation(call: Call) -> int:
    """Explain an evaluation's placement failures."""
    stub = find_eval(call.client, call.operand())
    query = {"nodes": str(_node_limit(call))}
    path = f"/v1/evaluation/{stub['ID']}/explain"
    return _show(call, call.client.get(path, query, doing="explaining evaluation"))


def _node_limit(call: Call) -> int:
    requested = call.options.number("nodes")
    return 5 if requested is None else max(0, requested)


def _show_failures(call: Call, stub: Row) -> None:
    """Show task failures from the newest allocation in each group."""
    rows = call.client.get(
        f"/v1/job/{escaped(stub['ID'])}/allocations",
        in_namespace(stub),
        doing="querying job allocations",
    )
    newest: dict[str, Row] = {}
    for row in sorted(rows or [], key=lambda alloc: int(alloc["CreateIndex"])):
        newest[row["TaskGroup"]] = row
    if failures := troubles(newest.values()):
        say(each_line(failures) + "\n")


def _show(call: Call, explanation: Row) -> int:
    missing = any(group["Missing"] for group in explanation["Groups"] or [])
    if not call.formatted(explanation):
        say(each_line(lines(explanation, call.id_length, _node_limit(call))))
        _show_loads(call, (explanation.get("Loads") or [])[: _node_limit(call)])
    return UNPLACED if missing else 0


def _show_loads(call: Call, nodes: list[Row]) -> None:
    rows = []
    for node in nodes:
        capacity, reserved, outside, overuse = (
            Load(*(resource.get(column, 0) for resource in node["Resources"]))
            for column in ("Capacity", "Reserved", "Outside", "Overuse")
        )
        used = tasks_use(call.client, node["NodeID"])
        rows += [
            [node["NodeName"], *row]
            for row in load_rows(capacity, reserved, used, outside, overuse)
        ]
    if rows:
        section("Node Load", table(f"Node|{LOAD_HEADER}", rows))


def lines(found: Row, length: int, shown: int) -> list[str]:
    """Format the explanation as text."""
    out: list[str] = []
    if found["EvalID"]:
        out.append(
            f'Evaluation "{short(found["EvalID"], length)}" ({found["EvalTriggeredBy"]}) is '
            f"{found['EvalStatus']}. Current state of its job:"
        )
        out.append("")
    out.append(
        f'Job "{found["JobID"]}" ({found["JobType"]}, version {found["JobVersion"]}, '
        f'namespace "{found["Namespace"]}")'
    )
    if found.get("Failure"):
        out += ["", f"The job will not be placed: {found['Failure']}."]
    if found.get("WaitsFor"):
        out += ["", "Further placements are waiting for:", *waits(found["WaitsFor"], "  ")]
    for group in found["Groups"] or []:
        out += ["", *_group(group, length, shown)]
    if found["WaitingEval"]:
        condition = "the job is unblocked" if found.get("WaitsFor") else "capacity is available"
        out += [
            "",
            f'Evaluation "{short(found["WaitingEval"], length)}" will place the remaining allocations '
            f"when {condition}.",
        ]
    return out


def _group(group: Row, length: int, node_limit: int) -> list[str]:
    out = [f'Group "{group["Name"]}": {group["Summary"]}.']
    if group["Suggestions"]:
        out += ["", "  Suggested fixes:"]
        out += [f"  {number}. {text}" for number, text in enumerate(group["Suggestions"], 1)]
    if group["Missing"] and group["Tally"]:
        out += ["", f"  Placement blockers across {_nodes(group['TotalNodes'])}:"]
        out += [f"    {kind}: {_nodes(count)}" for kind, count in group["Tally"].items()]
    if group["Missing"]:
        out += _verdicts(group, length, node_limit)
    if group["Allocs"]:
        rows = [
            [
                short(alloc["AllocID"], length),
                alloc["Name"],
                alloc["NodeName"],
                alloc["ClientStatus"],
                f"{alloc['Score']:.3f}" if alloc["Scores"] else "-",
                ", ".join(f"{k} {v:.3f}" for k, v in (alloc["Scores"] or {}).items()) or "-",
                f"{alloc['RunnerUp']} {alloc['RunnerUpScore']:.3f}" if alloc["RunnerUp"] else "-",
            ]
            for alloc in group["Allocs"]
        ]
        header = "Alloc|Name|Node|Status|Score|Breakdown|Next best"
        out += ["", *("  " + line for line in table(header, rows).splitlines())]
        warned = [alloc for alloc in group["Allocs"] if alloc.get("Warning")][:node_limit]
        out += [f"  Warning: {alloc['Name']} was {alloc['Warning']}." for alloc in warned]
    return out


def _verdicts(group: Row, length: int, node_limit: int) -> list[str]:
    listed = (group["Nodes"] or [])[:node_limit]
    if not listed:
        return []
    out = ["", "  Nodes, closest match first:"]
    for verdict in listed:
        node_label = f"{verdict['NodeName']} ({short(verdict['NodeID'], length)})"
        if verdict["Fits"]:
            resource = verdict.get("Overloads")
            caveat = f" (last resort: unreserved load takes the {resource})" if resource else ""
            out.append(f"    {node_label} fits, score {verdict['Score']:.3f}{caveat}")
            continue
        count = len(verdict["Obstacles"])
        noun = "1 blocker" if count == 1 else f"{count} blockers"
        out.append(f"    {node_label}: {noun}")
        out += [f"      - {obstacle['Text']}" for obstacle in verdict["Obstacles"]]
    omitted = group["LeftOut"] + len(group["Nodes"]) - len(listed)
    if omitted:
        out.append(f"    and {omitted} more (use -nodes to list them)")
    return out


def _nodes(count: int) -> str:
    return "1 node" if count == 1 else f"{count} nodes"
