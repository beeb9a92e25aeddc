"""The live display for an evaluation and its deployment. It collects data for each phase and prints a summary."""

import contextlib
import sys
from typing import Any

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import CliError
from nomadpy.cli.core.terminal import LiveBlock
from nomadpy.cli.progress.rollout import Rollout, clock_text, wanted
from nomadpy.models.statuses import DESIRED_TERMINAL
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.printable import one_line

Row = dict[str, Any]
_MAX_QUERIED = 4
"""The number of allocations to query for health checks. Each takes one request to its client."""


class LiveView:
    """Starts a live display on first use, and again after `close` if another deployment follows."""

    def __init__(self, client: Client, *, color: bool) -> None:
        self._client = client
        self._color = color
        self._now = SystemClock().monotonic
        self._symbols = (sys.stdout.encoding or "").lower().startswith("utf")
        self._rollout = Rollout(self._now())
        self._block: LiveBlock | None = None
        self._groups: list[Row] | None = None

    def evaluation(self, found: Row, allocs: list[Row]) -> None:
        """Show an evaluation's state and the allocations it changed."""
        now = self._now()
        self._rollout.title = f'Job "{found["JobID"]}"'
        self._rollout.evaluation(found, now)
        if found["Status"] != "pending":
            self._rollout.allocations(allocs, now)
        self._begin()

    def deployment(self, found: Row, allocs: list[Row]) -> None:
        """Show the state of a deployment and its allocations."""
        now = self._now()
        self._rollout.title = f'Job "{found["JobID"]}", version {found["JobVersion"]}'
        groups = self._groups_of(found)
        self._rollout.main_tasks = {
            group["Name"]: [
                task["Name"] for task in group["Tasks"] or [] if not task.get("Lifecycle")
            ]
            for group in groups
        }
        self._rollout.allocations(allocs, now, wanted(found))
        self._rollout.deployment(found, now)
        self._begin()
        if checked := [group for group in groups if _checks_of(group)]:
            self._poll_checks(found, allocs, checked)

    def say(self, text: str) -> None:
        """Print a permanent line above the display."""
        if self._block is None:
            print(text, flush=True)
        else:
            self._block.above(text)

    def close(self) -> None:
        """Stop the timers and leave the final display on screen."""
        if self._block is not None:
            self._rollout.end(self._now())
            self._block.close()
            self._block = None

    def evaluated(self, found: Row) -> str:
        """Return the summary of an evaluation that has no deployment, and reset the state."""
        name = f'Job "{found["JobID"]}"'
        if found["TriggeredBy"] == "job-deregister":
            return one_line(f"{name} stopped")
        return one_line(f"{name} evaluated{self._elapsed()}")

    def deployed(self, found: Row) -> str:
        """Return the summary of a finished deployment. Another deployment may follow."""
        healthy = sum(group["HealthyAllocs"] for group in (found["TaskGroups"] or {}).values())
        name = f'Job "{found["JobID"]}" version {found["JobVersion"]}'
        elapsed, total = self._elapsed(), wanted(found)
        self._rollout, self._groups = Rollout(self._now()), None
        if found["Status"] == "successful":
            return one_line(f"{name} deployed: {healthy} of {total} healthy{elapsed}")
        return one_line(f"{name} did not deploy: {healthy} of {total} healthy{elapsed}")

    def _elapsed(self) -> str:
        return f" after {clock_text(self._now() - self._rollout.began_s)}"

    def _begin(self) -> None:
        if self._block is None:
            self._block = LiveBlock(
                lambda columns: self._rollout.lines(self._now(), columns, symbols=self._symbols),
                color=self._color,
            )

    def _groups_of(self, deployment: Row) -> list[Row]:
        """Return the definitions of the groups that are being deployed."""
        if self._groups is None:
            self._groups = []
            # Without permission to read the job, show less detail.
            with contextlib.suppress(CliError):
                path = f"/v1/job/{escaped(deployment['JobID'])}"
                job = self._client.get(path, {"namespace": deployment["Namespace"]})
                deployed = deployment.get("TaskGroups") or {}
                self._groups = [
                    group for group in job["TaskGroups"] or [] if group["Name"] in deployed
                ]
        return self._groups

    def _poll_checks(self, deployment: Row, allocs: list[Row], groups: list[Row]) -> None:
        """Show the checks of these groups, by querying a sample of the allocations that have not proven to pass them."""
        names = {group["Name"] for group in groups}
        gated = {group["Name"] for group in groups if _health_requires_checks(group)}
        running = [
            row
            for row in allocs
            if row["TaskGroup"] in names
            and row["ClientStatus"] == "running"
            and row["DesiredStatus"] not in DESIRED_TERMINAL
        ]
        unproven = [
            row
            for row in running
            if row["TaskGroup"] not in gated
            or not (row.get("DeploymentStatus") or {}).get("Healthy")
        ]
        states = {name: deployment["TaskGroups"][name] for name in names}
        all_running = len(running) >= wanted({"TaskGroups": states})
        if all_running and not unproven:
            self._rollout.checks_passed(self._now())
            return
        responses: list[Row] = []
        for row in unproven[:_MAX_QUERIED]:
            with contextlib.suppress(CliError):
                responses.append(
                    self._client.get(f"/v1/client/allocation/{row['ID']}/checks") or {}
                )
        results = [result for response in responses for result in response.values()]
        passing = sum(result["Status"] == "success" for result in results)
        all_responded = all_running and sum(map(bool, responses)) == len(unproven)
        self._rollout.checks(passing, len(results), self._now(), of_all=all_responded)


def _checks_of(group: Row) -> list[Row]:
    return [
        check
        for holder in (group, *(group["Tasks"] or []))
        for service in holder.get("Services") or []
        for check in service.get("Checks") or []
    ]


def _health_requires_checks(group: Row) -> bool:
    """Return whether a healthy allocation of this group must have passed all of its checks."""
    return (group.get("Update") or {}).get("HealthCheck") == "checks" and all(
        check.get("OnUpdate") != "ignore" for check in _checks_of(group)
    )
