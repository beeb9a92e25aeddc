"""Decide whether a job has finished reacting to a step. A slow cluster must not be mistaken for an idle one."""

import msgspec

from nomadpy.simulator.sequences.target import Row, TaskRun


class JobState(msgspec.Struct):
    """A job and its children, according to the API and the tasks themselves."""

    allocations: list[Row] = []
    evaluations: list[Row] = []
    deployments: list[Row] = []
    runs: list[TaskRun] = []

    @property
    def live(self) -> list[TaskRun]:
        """The running processes."""
        return [run for run in self.runs if run.exit_code is None]

    @property
    def signaled(self) -> list[TaskRun]:
        """The processes that were asked to stop and have not exited."""
        return [run for run in self.live if run.signals]

    @property
    def deployment(self) -> Row | None:
        """The running deployment."""
        return next((row for row in self.deployments if row["Status"] == "running"), None)

    def fingerprint(self) -> object:
        """Return a value that changes whenever something happens."""
        rows = (*self.allocations, *self.evaluations, *self.deployments)
        return (
            {row["ID"]: row["ModifyIndex"] for row in rows},
            [(len(run.signals), run.exit_code) for run in self.runs],
        )

    def outstanding(self) -> str:
        """Return what is still due without further input, or ""."""
        for row in self.evaluations:
            # The player does not wait for a system job's retry, but forces it.
            is_forced = (row["Type"], row["TriggeredBy"]) == ("system", "alloc-reschedule")
            if row["Status"] == "pending" and not is_forced:
                return "an evaluation"
        wanted = {row["ID"] for row in self.allocations if row["DesiredStatus"] == "run"}
        if any(not run.signals and run.alloc_id not in wanted for run in self.live):
            return "a stop signal"
        for alloc in self.allocations:
            if reason := self._outstanding_for(alloc):
                return reason
        is_blocked = any(row["Status"] == "blocked" for row in self.evaluations)
        if self.deployment and not (self.signaled or is_blocked):
            for group in self.deployment["TaskGroups"].values():
                if group["Promoted"] or not group["DesiredCanaries"]:
                    return "the deployment"
        return ""

    def _outstanding_for(self, alloc: Row) -> str:
        status = alloc["ClientStatus"]
        run = next((run for run in self.live if run.alloc_id == alloc["ID"]), None)
        if run is not None and run.signals:
            return ""
        if (run is not None) != (status == "running"):
            return "a status update"
        has_run = any(run.alloc_id == alloc["ID"] for run in self.runs)
        if status == "pending" and alloc["DesiredStatus"] == "run":
            return "a task to start" if has_run or not self.signaled else ""
        is_deploying = self.deployment and self.deployment["JobVersion"] == alloc["JobVersion"]
        if run and is_deploying and (alloc.get("DeploymentStatus") or {}).get("Healthy") is None:
            return "allocation health"
        return ""
