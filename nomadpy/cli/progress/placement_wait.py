"""Wait out a placement failure that lasts only as long as running batch work, a host's reboot, or a volume's move, restore or recovery."""

from collections.abc import Callable
from typing import Any

from nomadpy.api_client.client import escaped
from nomadpy.api_client.errors import ApiError
from nomadpy.api_client.monitoring.retrying_reads import RetryingReader
from nomadpy.models.scheduling.precedence import AWAITS_RUNS, PATIENCE_S
from nomadpy.models.statuses import REBOOTING
from nomadpy.runtime.clock import SystemClock

Row = dict[str, Any]
_MISSING = "missing compatible host volumes"
_OPERATIONS = {"move": "moved", "restore": "restored", "recover": "recovered"}
_PLACEMENT_POLLS = 15
_RACE_POLLS = 2
_REBOOT_S = 600
"""The wait needs a limit, because a killed `cluster reboot` leaves its node out of service."""


def await_placement(reader: RetryingReader, failed: Row, report: Callable[[str], None]) -> str:
    """Return the evaluation that placed the job once its volumes or nodes were back, or "" if the failure stands."""
    wait, polls = _Wait(reader, failed, report), 0
    for step in (wait.for_runs, wait.for_volumes, wait.for_reboots):
        try:
            polls = max(polls, step())
        except ApiError as error:
            # A token that deploys may not be allowed to read volumes, and Nomad explains no placements.
            if error.code not in (403, 404):
                raise
    return wait.for_evaluation(polls)


class _Wait:
    """`for_runs`, `for_volumes` and `for_reboots` return how many polls the scheduler then gets to place the job."""

    def __init__(self, reader: RetryingReader, failed: Row, report: Callable[[str], None]) -> None:
        self._reader, self._failed, self._report = reader, failed, report
        self._job_path = f"/v1/job/{escaped(failed['JobID'])}"

    def for_runs(self) -> int:
        if self._failed.get("StatusDescription") != AWAITS_RUNS:
            return 0
        self._report(AWAITS_RUNS.capitalize())
        index = 0
        deadline_s = SystemClock.monotonic() + PATIENCE_S
        while SystemClock.monotonic() < deadline_s:
            evaluations, index = self._read(f"{self._job_path}/evaluations", index)
            blocked = (row for row in evaluations if row["Status"] == "blocked")
            if all(row.get("StatusDescription") != AWAITS_RUNS for row in blocked):
                return _RACE_POLLS
        return 0

    def for_volumes(self) -> int:
        metrics = self._failed["FailedTGAllocs"].values()
        if not all(_MISSING in (metric.get("ConstraintFiltered") or ()) for metric in metrics):
            return 0
        names, was_busy = _requested(self._read(self._job_path)[0], self._failed), False
        for stub in self._read("/v1/volumes", type="host")[0]:
            if names.isdisjoint((stub["Name"], stub["Name"].partition("[")[0])):
                continue
            route = f"/v1/volume/host/{stub['ID']}"
            volume, index = self._read(route)
            while message := _progress(volume):
                was_busy = True
                self._report(message)
                volume, index = self._read(route, index)
            was_busy |= _has_just_returned(volume, self._failed)
        return _PLACEMENT_POLLS if was_busy else 0

    def for_reboots(self) -> int:
        if not self._failed.get("BlockedEval"):
            return 0
        index, has_waited, deadline_s = 0, False, SystemClock.monotonic() + _REBOOT_S
        while SystemClock.monotonic() < deadline_s:
            groups = self._read(f"{self._job_path}/explain", nodes="0")[0].get("Groups") or ()
            stuck = [
                group for group in groups if group.get("Missing") and not group.get("FittingNodes")
            ]
            if not stuck:  # A node can also return between the failure and the first poll.
                return _PLACEMENT_POLLS if has_waited else _RACE_POLLS
            if not all(map(_needs_rebooting_node, stuck)):
                break
            has_waited = True
            self._report(f"Waiting for {stuck[0]['Nearest']['NodeName']}, which is rebooting")
            index = self._read(f"{self._job_path}/evaluations", index)[1]
        return 0

    def for_evaluation(self, polls: int) -> str:
        index = 0
        for _ in range(polls):
            evaluations, index = self._read(f"{self._job_path}/evaluations", index)
            for row in evaluations:
                is_placed = row["Status"] == "complete" and not row.get("FailedTGAllocs")
                if is_placed and row["ModifyIndex"] > self._failed["ModifyIndex"]:
                    return str(row["ID"])
        return ""

    def _read(self, route: str, index: int = 0, **query: str) -> tuple[Any, int]:
        blocking = {"namespace": self._failed["Namespace"], "index": index or None, "wait": "2s"}
        return self._reader.get_indexed(route, blocking | query, doing="waiting for the placement")


def _needs_rebooting_node(group: Row) -> bool:
    obstacles = (group.get("Nearest") or {}).get("Obstacles") or ()
    return [obstacle["Has"] for obstacle in obstacles] == [REBOOTING]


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
