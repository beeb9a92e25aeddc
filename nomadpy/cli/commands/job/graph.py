"""The `job graph` command, which shows job dependencies and the dispatch queues of parameterized jobs."""

from typing import Any

from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.id_lookup import find_job
from nomadpy.cli.core.output import say, section, table
from nomadpy.runtime.printable import each_line, one_line

Row = dict[str, Any]
_Key = tuple[str, str]


@command(
    "job graph [options] [<job>]",
    "Show job dependencies as a tree, with each job's dependents listed below it.\n\n"
    "If you specify a job, the output is limited to its dependencies, its dependents, and its dispatch "
    "queue.",
    flags=(JSON,),
    operands=(0, 1),
)
def graph(call: Call) -> int:
    """Show dependencies between jobs."""
    query: dict[str, str] = {}
    if call.operands:
        stub = find_job(call.client, call.operand())
        query = {"job": stub["ID"], "namespace": stub["Namespace"]}
    job_graph = call.client.get("/v1/jobs/graph", query, doing="querying job dependencies")
    if call.formatted(job_graph):
        return 0
    lines = drawn(job_graph)
    say(each_line(lines) if lines else "No job dependencies found")
    if job_graph["LeftOut"]:
        say(f"\nand {job_graph['LeftOut']} more jobs")
    if job_graph["Queue"]:
        section("Queue", queue_table(job_graph["Queue"]))
    return 0


def queue_table(rows: list[Row]) -> str:
    """Format the running and queued dispatches, with their queue positions."""
    keyed = any(row["Key"] for row in rows)
    return table(
        "ID|Queue|Place" if keyed else "ID|Place",
        [
            [row["JobID"], *([row["Key"]] if keyed else []), row["Place"] or "may run"]
            for row in rows
        ],
    )


def drawn(found: Row) -> list[str]:
    """Format the graph as indented lines. A job appears under each dependency, but its dependents appear only once."""
    nodes: dict[_Key, Row] = {(node["Namespace"], node["JobID"]): node for node in found["Nodes"]}
    dependents: dict[_Key, dict[_Key, list[Row]]] = {}
    waiting: set[_Key] = set()
    for edge in found["Edges"]:
        below, above = (edge["Namespace"], edge["JobID"]), (edge["OnNamespace"], edge["DependsOn"])
        if below != above:
            dependents.setdefault(above, {}).setdefault(below, []).append(edge)
            waiting.add(below)
    spaces = len({namespace for namespace, _ in nodes}) > 1
    lines: list[str] = []
    printed: set[_Key] = set()
    # A dependency chain can exceed Python's recursion limit.
    ahead: list[tuple[_Key, int, list[Row]]] = [
        (key, 0, []) for key in sorted(nodes.keys() - waiting, reverse=True)
    ]
    while ahead:
        key, depth, edges = ahead.pop()
        name = "/".join(key) if spaces else key[1]
        is_repeat = key in printed and bool(dependents.get(key))
        text = f"{'   ' * (depth - 1)}{'└─ ' if depth else ''}{name}  {_state(nodes[key])}"
        notes = [_note(edge) for edge in edges]
        lines.append(one_line(text + (f"  ({'; '.join(notes)})" if notes else "")))
        if is_repeat:
            lines[-1] += "  (see above)"
            continue
        printed.add(key)
        children = sorted(dependents.get(key, {}).items(), reverse=True)
        ahead += [(below, depth + 1, edges) for below, edges in children if below in nodes]
    return lines


def _state(node: Row) -> str:
    """Return a job's state, followed by its health if "running" would hide a problem."""
    health = node.get("Health") or {}
    if node["State"] == "running" and health.get("State") in ("degraded", "failing", "failed"):
        return f"running, {health['State']}: {health['Reason']}"
    return node["State"] or "?"


def _note(edge: Row) -> str:
    """Describe a dependency's condition and whether it is met."""
    phrases = {"complete": "is complete", "healthy": "is healthy", "running": "is running"}
    group = f'group "{edge["Group"]}" ' if edge["Group"] else ""
    source = f'group "{edge["OnGroup"]}"' if edge["OnGroup"] else "it"
    condition = f"{group}when {source} {phrases.get(edge['Condition'], 'exists')}"
    return condition + {"holds": ": yes", "failed": ": it failed"}.get(edge["State"], ": not yet")
