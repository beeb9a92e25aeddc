"""Wait out a placement failure that lasts only as long as a volume's move, restore or recovery."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from nomadpy.api_client.client import escaped
from nomadpy.api_client.errors import ApiError
from nomadpy.api_client.monitoring.retrying_reads import SteadyReader

Row = dict[str, Any]
_MISSING = "missing compatible host volumes"
_OPERATIONS = {"move": "moved", "restore": "restored", "recover": "recovered"}
_PLACEMENT_POLLS = 15


def await_volumes(reader: SteadyReader, failed: Row, report: Callable[[str], None]) -> str:
    """Return the evaluation that placed the job once its volumes were back, or "" if the failure stands."""
    metrics = failed["FailedTGAllocs"].values()
    if not all(_MISSING in (metric.get("ConstraintFiltered") or ()) for metric in metrics):
        return ""
    scope, path = {"namespace": failed["Namespace"]}, f"/v1/job/{escaped(failed['JobID'])}"

    def read(route: str, index: int = 0, **query: str) -> tuple[Any, int]:
        blocking = {"index": index or None, "wait": "2s"}
        return reader.get_indexed(route, scope | query | blocking, doing="waiting for volumes")

    try:
        names, was_busy = _requested(read(path)[0], failed), False
        for stub in read("/v1/volumes", type="host")[0]:
            if names.isdisjoint((stub["Name"], stub["Name"].partition("[")[0])):
                continue
            route = f"/v1/volume/host/{stub['ID']}"
            volume, index = read(route)
            while message := _progress(volume):
                was_busy = True
                report(message)
                volume, index = read(route, index)
            was_busy |= _has_just_returned(volume, failed)
    except ApiError as error:
        # A token that deploys may not be allowed to read volumes.
        if error.code not in (403, 404):
            raise
        return ""
    index = 0
    for _ in range(_PLACEMENT_POLLS if was_busy else 0):
        evaluations, index = read(f"{path}/evaluations", index)
        for row in evaluations:
            is_placed = row["Status"] == "complete" and not row.get("FailedTGAllocs")
            if is_placed and row["ModifyIndex"] > failed["ModifyIndex"]:
                return str(row["ID"])
    return ""


def _requested(job: Row, failed: Row) -> set[str]:
    return {
        request["Source"]
        for group in job["TaskGroups"]
        if group["Name"] in failed["FailedTGAllocs"]
        for request in (group.get("Volumes") or {}).values()
    }


def _progress(volume: Row) -> str:
    """Return what the job is waiting for, or "". The volume is usable during a move's cleanup."""
    operation = volume.get("Operation") or {}
    if operation.get("Kind") not in _OPERATIONS or operation["Step"] in ("", "cleanup"):
        return ""
    text = f'Waiting for volume "{volume["Name"]}", which is being {_OPERATIONS[operation["Kind"]]}'
    return f"{text}: {operation['Waiting']}" if operation["Waiting"] else text


def _has_just_returned(volume: Row, failed: Row) -> bool:
    operation = volume.get("Operation") or {}
    return operation.get("Kind") in _OPERATIONS and bool(
        operation["Step"] or operation["EndTime"] >= failed["CreateTime"]
    )
