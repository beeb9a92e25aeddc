"""Rendering the job dependency graph as text."""

from typing import Any

from nomadpy.cli.commands.job.graph import drawn, queue_table


def edge(job: str, dependency: str, **kwargs: str) -> dict[str, Any]:
    fields = {"Group": "", "OnGroup": "", "Condition": "complete", "State": "waits", **kwargs}
    return {
        "Namespace": "default",
        "JobID": job,
        "OnNamespace": "default",
        "DependsOn": dependency,
        **fields,
    }


def graph(states: dict[str, str], *edges: dict[str, Any]) -> dict[str, Any]:
    nodes = [
        {"Namespace": "default", "JobID": job, "State": state} for job, state in states.items()
    ]
    return {"Nodes": nodes, "Edges": list(edges)}


def test_dependents_appear_below_their_dependencies() -> None:
    job_graph = graph(
        {"a": "complete", "b": "running", "c": "waiting", "d": "waiting"},
        edge("b", "a", State="holds"),
        edge("c", "a", State="holds", Group="web", OnGroup="x"),
        edge("c", "b"),
        edge("d", "c", Condition="running"),
    )
    assert drawn(job_graph) == [
        "a  complete",
        "└─ b  running  (when it is complete: yes)",
        "   └─ c  waiting  (when it is complete: not yet)",
        "      └─ d  waiting  (when it is running: not yet)",
        '└─ c  waiting  (group "web" when group "x" is complete: yes)  (see above)',
    ]


def test_a_name_stays_one_line_of_text() -> None:
    (line,) = drawn(graph({"a\n\x1b[31mb": "running"}))
    assert "\n" not in line
    assert "\x1b" not in line


def test_a_queue_shows_its_key_only_where_there_is_one() -> None:
    rows = [{"JobID": "j1", "Key": "", "Place": 0}, {"JobID": "j2", "Key": "", "Place": 1}]
    assert queue_table(rows).splitlines()[1:] == ["j1  may run", "j2  1"]
    assert "Queue" in queue_table([{"JobID": "j1", "Key": "ann", "Place": 0}])


def test_an_unhealthy_running_job_shows_the_reason() -> None:
    job_graph = graph({"db": "running"})
    job_graph["Nodes"][0]["Health"] = {"State": "failing", "Reason": "out of memory"}
    assert drawn(job_graph) == ["db  running, failing: out of memory"]
