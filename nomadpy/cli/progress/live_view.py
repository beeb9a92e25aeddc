"""The live display for an evaluation and its deployment. It collects data for each phase and prints a summary."""

from __future__ import annotations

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
_ASKED = 4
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
        self._has_checks: bool | None = None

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
        self._rollout.allocations(allocs, now, wanted(found))
        self._rollout.deployment(found, now)
        self._begin()
        if self._checked(found):
            self._look_at_checks(allocs)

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
        return one_line(f"{name} evaluated{self._took()}")

    def deployed(self, found: Row) -> str:
        """Return the summary of a finished deployment. Another deployment may follow."""
        healthy = sum(group["HealthyAllocs"] for group in (found["TaskGroups"] or {}).values())
        name = f'Job "{found["JobID"]}" version {found["JobVersion"]}'
        took, total = self._took(), wanted(found)
        self._rollout = Rollout(self._now())
        if found["Status"] == "successful":
            return one_line(f"{name} deployed: {healthy} of {total} healthy{took}")
        return one_line(f"{name} did not deploy: {healthy} of {total} healthy{took}")

    def _took(self) -> str:
        return f" after {clock_text(self._now() - self._rollout.began_s)}"

    def _begin(self) -> None:
        if self._block is None:
            self._block = LiveBlock(
                lambda columns: self._rollout.lines(self._now(), columns, symbols=self._symbols),
                color=self._color,
            )

    def _checked(self, deployment: Row) -> bool:
        """Return whether the job's services have health checks that clients run."""
        if self._has_checks is None:
            self._has_checks = False
            # Without permission to read the job, show less detail.
            with contextlib.suppress(CliError):
                path = f"/v1/job/{escaped(deployment['JobID'])}"
                job = self._client.get(path, {"namespace": deployment["Namespace"]})
                self._has_checks = any(
                    service.get("Checks")
                    for group in job["TaskGroups"] or []
                    for holder in (group, *(group["Tasks"] or []))
                    for service in holder.get("Services") or []
                )
        return self._has_checks

    def _look_at_checks(self, allocs: list[Row]) -> None:
        """Query health checks for a sample of the running allocations that are not yet healthy."""
        asked = [
            row
            for row in allocs
            if row["ClientStatus"] == "running"
            and row["DesiredStatus"] not in DESIRED_TERMINAL
            and not (row.get("DeploymentStatus") or {}).get("Healthy")
        ][:_ASKED]
        results: list[Row] = []
        for row in asked:
            with contextlib.suppress(CliError):
                path = f"/v1/client/allocation/{row['ID']}/checks"
                results += (self._client.get(path) or {}).values()
        passing = sum(result["Status"] == "success" for result in results)
        self._rollout.checks(passing, len(results), self._now())
        if not asked and "checks" in self._rollout.phases:
            self._rollout.checks(1, 1, self._now())
            self._rollout.phases["checks"].text = "all passing"
