"""Recognizes start errors that a restart does not fix, and deployments that cannot succeed because of them."""

import re
from typing import Any

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import CliError

Row = dict[str, Any]
_BAD_COMMAND = re.compile(
    r"executable file .*not found|is not executable|exec: .*(no such file or directory|permission denied)"
)
_BAD_PORT = "not found, check network block"


def permanent_error(alloc: Row) -> tuple[str, str] | None:
    """Return a task that its driver cannot start, and the error."""
    for task, state in sorted((alloc.get("TaskStates") or {}).items()):
        error, is_final = "", False
        for event in state.get("Events") or ():
            if event["Type"] == "Started":
                error = ""
            elif event["Type"] == "Driver Failure":
                error = event.get("DisplayMessage") or ""
            elif event["Type"] == "Not Restarting":
                is_final = event.get("DisplayMessage") == "Error was unrecoverable"
        if error and state.get("Failed") and (is_final or _is_in_job(error)):
            return task, error
    return None


def suggested_fix(error: str) -> str:
    """Return what to change before running the job again."""
    if _BAD_COMMAND.search(error):
        return "Set `command` to a program that exists where the task runs, with its arguments in `args`"
    return "Fix the cause"


def cannot_succeed(client: Client, allocs: list[Row]) -> bool:
    """Whether all of one group's allocations failed permanently, and no other node would do better."""
    errors = list(filter(None, map(permanent_error, allocs)))
    if not errors or len(errors) < len(allocs):
        return False
    try:
        alloc = client.get(f"/v1/allocation/{allocs[0]['ID']}", doing="querying allocation")
    except CliError:
        return False
    name, error = errors[0]
    group = next(g for g in alloc["Job"]["TaskGroups"] if g["Name"] == alloc["TaskGroup"])
    task = next(task for task in group["Tasks"] if task["Name"] == name)
    config = task.get("Config") or {}
    has_host_files = task.get("VolumeMounts") or config.keys() & {"volumes", "mount", "mounts"}
    if task["Driver"] in ("docker", "podman") and _is_in_job(error) and not has_host_files:
        return True
    candidates: int = sum(((alloc.get("Metrics") or {}).get("NodesAvailable") or {}).values())
    return 0 < candidates <= len({row["NodeID"] for row in allocs})


def _is_in_job(error: str) -> bool:
    return _BAD_PORT in error or bool(_BAD_COMMAND.search(error))
