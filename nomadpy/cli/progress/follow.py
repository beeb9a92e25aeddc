"""Monitors an evaluation and its deployment until they finish."""

import contextlib
import sys
from collections.abc import Iterable, Iterator
from typing import Any

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.monitoring.placement import advice, failures, waits
from nomadpy.api_client.monitoring.retrying_reads import RetryingReader
from nomadpy.api_client.monitoring.task_failure import health_notes, task_failures
from nomadpy.api_client.settings import format_command
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.output import say, short, stamp
from nomadpy.cli.core.terminal import is_terminal, wants_color
from nomadpy.cli.progress.deployment_rows import deployed_table
from nomadpy.cli.progress.live_view import LiveView
from nomadpy.cli.progress.stderr_tail import stderr_tail
from nomadpy.models.statuses import AUTO_REVERTED, EVAL_TERMINAL, NOT_PLACED, PLACED_DESPITE
from nomadpy.runtime.printable import each_line, one_line

DEPLOYED = ("successful", "failed", "cancelled")
INTERRUPTED = 130
_CRASH_LOOP_RESTARTS = 3
_WAIT = "2s"  # what a deployment is waiting for can change while its index does not
_WAIT_LIVE = "1s"
_NODE_TIMEOUT_S = 2.0
ROLLED_BACK = AUTO_REVERTED
_ROLLBACK_TRIES = 10  # rounds of _WAIT for the scheduler to process the rollback version
_ATTEMPTS = 3  # the read may reach a server that does not have the evaluation yet


class Follower:
    """Reports an evaluation's progress as it changes.

    On a terminal, it shows a live display of phases followed by a summary. Otherwise, it prints one line per event.
    """

    def __init__(
        self, client: Client, *, length: int = 8, live: bool = False, color: bool = False
    ) -> None:
        self._client = client
        self._length = length
        self._view = LiveView(client, color=color) if live else None
        self._reader = RetryingReader(client, lambda text: self._event(text, keep=True))
        self._seen: dict[str, str] = {}
        self._deployment = ""
        self._status = ""
        self._job = ""
        self._namespace = ""
        self._printed: set[str] = set()
        self._stop_early_after: int | None = None
        self._judged: set[str] = set()
        self._tailed: set[tuple[str, str]] = set()

    @property
    def saw_deployment(self) -> bool:
        """Whether there was a deployment to follow. Without one, nothing has confirmed that the tasks work."""
        return bool(self._deployment)

    @classmethod
    def of(cls, call: Call) -> Follower:
        """Create a command's follower. It uses the live display on a terminal, unless -verbose is set."""
        return cls(
            call.client,
            length=call.id_length,
            live=is_terminal(sys.stdout) and not call.options.on("verbose"),
            color=wants_color(call.options, sys.stdout),
        )

    def evaluation(self, identity: str, *, stop_early: bool = False) -> int:
        """Monitor an evaluation and its deployment. Returns 0 on success, 1 on failure, or 2 if placement was incomplete.

        With `stop_early`, returns 1 as soon as the deployment cannot succeed, unless it will be reverted.
        Raises CliError if the user interrupts, which stops only the monitoring.
        """
        with self._watched():
            return self._evaluation(identity, stop_early)

    def deployment(self, identity: str) -> int:
        """Monitor a deployment. Returns 0 on success and 1 otherwise. Raises CliError if the user interrupts."""
        self._deployment = identity
        with self._watched():
            return self._follow_deployment(identity)

    @contextlib.contextmanager
    def _watched(self) -> Iterator[None]:
        try:
            yield
        except KeyboardInterrupt as cause:
            self._close()
            raise CliError(self._interrupt_message(), status=INTERRUPTED) from cause
        finally:
            self._close()

    def _close(self) -> None:
        if self._view is not None:
            self._view.close()

    def _interrupt_message(self) -> str:
        lines = ["Stopped monitoring. The job is not affected."]
        if self._job:
            lines[0] += f" To check on it, run: {self._for_job('job status')}"
        if self._deployment:
            resume_command = format_command(
                self._client.settings,
                "deployment status",
                ["-monitor", self._short(self._deployment)],
                namespace=self._namespace,
            )
            lines.append(f"To resume monitoring the deployment, run: {resume_command}")
        return "\n".join(lines)

    def _evaluation(self, identity: str, stop_early: bool) -> int:
        self._headline(f'Monitoring evaluation "{self._short(identity)}"')
        last = self._wait_for_evaluation(identity)
        self._stop_early_after = last.get("CreateIndex") if stop_early else None
        if last.get("FailedTGAllocs"):
            from nomadpy.cli.progress.placement_wait import await_placement

            if later := await_placement(self._reader, last, self._report_once):
                identity, last = later, self._wait_for_evaluation(later)
        failed_groups = last.get("FailedTGAllocs")
        self._headline(
            f'Evaluation "{self._short(identity)}" finished with status "{last["Status"]}"'
            + (" but failed to place all allocations:" if failed_groups else "")
        )
        if failed_groups:
            self._close()
            self._report_unplaced(last)
            return NOT_PLACED
        if last["Status"] != "complete":
            self._close()
            if reason := last.get("StatusDescription"):
                self._event(f"Reason: {reason}", keep=True)
            return 1
        if last.get("WaitsFor"):
            self._close()
            self._event("Placement is waiting for:", keep=True)
            self._print(each_line(waits(last["WaitsFor"], "      ")))
        if self._deployment:
            return self._follow_deployment(self._deployment)
        if self._view is not None:
            self._close()
            say(self._view.evaluated(last))
        return 0

    def _report_unplaced(self, evaluation: dict[str, Any]) -> None:
        self._print(each_line(failures(self._client, evaluation["FailedTGAllocs"], "    ")))
        query = {"namespace": evaluation["Namespace"]}
        for text in advice(self._client, evaluation["JobID"], query):
            self._event(f"Suggested fix: {text}", keep=True)
        if blocked := evaluation.get("BlockedEval"):
            self._event(
                f'Evaluation "{self._short(blocked)}" waiting for additional capacity to place remainder',
                keep=True,
            )
        if self._job:
            self._event(f"For details, run: {self._for_job('job explain')}", keep=True)

    def _report_progress(self, deployment: dict[str, Any]) -> None:
        self._event(_progress(deployment))

    def _follow_deployment(self, identity: str) -> int:
        self._headline(f'Monitoring deployment "{self._short(identity)}"')
        index, last_printed = 0, ""
        while True:
            deployment, index = self._reader.get_indexed(
                f"/v1/deployment/{identity}",
                {"index": index, "wait": _WAIT if self._view is None else _WAIT_LIVE}
                if index
                else None,
                doing="querying deployment",
            )
            self._job, self._namespace = deployment["JobID"], deployment["Namespace"]
            text = _progress(deployment)
            if text != last_printed:
                self._report_progress(deployment)
                last_printed = text
            allocs = self._report_task_failures(identity, deployment)
            if deployment["Status"] in DEPLOYED:
                return self._deployed(deployment)
            if self._report_permanent_errors(deployment, allocs):
                return 1

    def _report_permanent_errors(
        self, deployment: dict[str, Any], allocs: list[dict[str, Any]]
    ) -> bool:
        """Report errors that waiting will not fix. Returns whether to stop monitoring."""
        failed = [
            a for a in allocs if a.get("ClientStatus") == "failed" and a["ID"] not in self._judged
        ]
        states = (
            state
            for a in allocs
            if not _has_recovered(a)
            for state in (a.get("TaskStates") or {}).values()
        )
        is_crashing = any(state.get("Restarts", 0) >= _CRASH_LOOP_RESTARTS for state in states)
        if not (failed or is_crashing):
            return False
        from nomadpy.cli.progress.permanent_errors import (
            cannot_succeed,
            permanent_error,
            suggested_fix,
        )

        self._judged.update(alloc["ID"] for alloc in failed)
        groups = deployment["TaskGroups"]
        reverts = any(group.get("AutoRevert") for group in groups.values())
        fail = format_command(
            self._client.settings,
            "deployment fail",
            [self._short(deployment["ID"])],
            namespace=self._namespace,
        )
        if is_crashing:
            self._report_once(
                "A task keeps exiting. In case it needs another service first, the deployment continues until "
                f"the task's restarts or its deadlines run out. To end it now, run: {fail}"
            )
        for alloc in failed:
            if alloc.get("NextAllocation") or not (error := permanent_error(alloc)):
                continue
            task, cause = error
            self._report_once(
                f'Restarting task "{task}" will not help. {suggested_fix(cause)}, and deploy again.'
            )
            # The cause of a failure from before this command may have been fixed since.
            is_new = (
                self._stop_early_after is not None and alloc["CreateIndex"] > self._stop_early_after
            )
            siblings = [row for row in allocs if row["TaskGroup"] == alloc["TaskGroup"]]
            if is_new and not reverts and cannot_succeed(self._client, siblings):
                self._close()
                self._event(
                    f"Stopped monitoring, because the deployment cannot succeed. To end its retries, run: {fail}",
                    keep=True,
                )
                self._suggest_rollback(self._job, self._namespace)
                return True
            self._report_once(
                "The deployment retries until its progress deadline, and you can stop monitoring with Ctrl-C. "
                f"To {'revert' if reverts else 'end'} it now, run: {fail}"
            )
        return False

    def _deployed(self, deployment: dict[str, Any]) -> int:
        """Report a deployment's result."""
        identity = self._short(deployment["ID"])
        self._close()
        self._headline(f'Deployment "{identity}" finished with status "{deployment["Status"]}"')
        successful = deployment["Status"] == "successful"
        if self._view is None or not successful:
            say(deployed_table(deployment, "    "))
        if self._view is not None:
            say(self._view.deployed(deployment))
        if not successful:
            hint = format_command(
                self._client.settings,
                "deployment status",
                [identity],
                namespace=deployment["Namespace"],
            )
            self._event(f"Reason: {deployment['StatusDescription']}", keep=True)
            self._event(f"For details, run: {hint}", keep=True)
        if ROLLED_BACK in deployment["StatusDescription"]:
            self._rollback(deployment)
        elif deployment["Status"] == "failed":
            self._suggest_rollback(deployment["JobID"], deployment["Namespace"])
        return 0 if successful else 1

    def _suggest_rollback(self, job_id: str, namespace: str) -> None:
        try:
            plan = self._client.get(f"/v1/job/{escaped(job_id)}/rollback", {"namespace": namespace})
        except CliError:
            # Nomad has no such route.
            return
        if plan["TargetVersion"] is not None and not plan["CurrentReleaseStable"]:
            hint = format_command(
                self._client.settings, "job rollback", [job_id], namespace=namespace
            )
            self._event(f"To return to version {plan['TargetVersion']}, run: {hint}", keep=True)

    def _rollback(self, failed: dict[str, Any]) -> None:
        """Monitor the rollback to the last stable version. Its result does not affect the exit code."""
        path = f"/v1/job/{escaped(failed['JobID'])}/deployment"
        query = {"namespace": failed["Namespace"]}
        index = 0
        for _ in range(_ROLLBACK_TRIES):
            blocking = {"index": index, "wait": _WAIT} if index else {}
            latest, index = self._reader.get_indexed(
                path, {**query, **blocking}, doing="querying deployment"
            )
            if latest and latest["JobVersion"] > failed["JobVersion"]:
                self._event("Rolling back to the last stable version:", keep=True)
                self._deployment = latest["ID"]
                self._follow_deployment(latest["ID"])
                return

    def _wait_for_evaluation(self, identity: str) -> dict[str, Any]:
        index, missing = 0, 0
        while True:
            try:
                evaluation, index = self._reader.get_indexed(
                    f"/v1/evaluation/{identity}",
                    {"index": index, "wait": "1s"} if index else None,
                    doing="reading evaluation",
                )
            except ApiError as error:
                missing += 1
                if error.code != 404 or missing >= _ATTEMPTS:
                    raise
                continue
            if not self._status:
                self._job, self._namespace = evaluation["JobID"], evaluation["Namespace"]
                self._event(_trigger(evaluation))
            if (deployment := evaluation.get("DeploymentID")) and deployment != self._deployment:
                self._deployment = deployment
                self._event(f'Evaluation within deployment: "{self._short(deployment)}"')
            self._allocations(identity, evaluation)
            if self._status and self._status != evaluation["Status"]:
                self._event(
                    f'Evaluation status changed: "{self._status}" -> "{evaluation["Status"]}"'
                )
            self._status = evaluation["Status"]
            if self._status in EVAL_TERMINAL or (self._status == "blocked"):
                return evaluation  # type: ignore[no-any-return]

    def _report_task_failures(
        self, identity: str, deployment: dict[str, Any]
    ) -> list[dict[str, Any]]:
        """Report each task's failure reason once, and return the allocations. The deployment itself has only counts."""
        # Keep monitoring the deployment even if this query fails.
        rows: list[dict[str, Any]] = []
        with contextlib.suppress(CliError):
            path = f"/v1/deployment/allocations/{identity}"
            rows = self._client.get(path, doing="reading allocations") or []
        if self._view is not None:
            self._view.deployment(deployment, rows)
        unrecovered = [row for row in rows if not _has_recovered(row)]
        for failure in task_failures(unrecovered):
            self._report_once(failure.line)
            # Replicas that fail the same way usually print the same output.
            if failure.ran and (failure.task, failure.text) not in self._tailed:
                self._tailed.add((failure.task, failure.text))
                for line in stderr_tail(self._client, failure.alloc_id, failure.task):
                    self._event(line, keep=True)
        for row in unrecovered:
            notes = [line for line in health_notes([row]) if line not in self._printed]
            if notes and self._is_still_unhealthy(row, deployment):
                for line in notes:
                    self._report_once(line)
            self._printed.update(notes)
        return rows

    def _is_still_unhealthy(self, alloc: dict[str, Any], deployment: dict[str, Any]) -> bool:
        """Events outlive the failures that they report, so query the node."""
        if (alloc.get("DeploymentStatus") or {}).get("Healthy") is False:
            return True
        try:
            with contextlib.closing(
                Client(self._client.settings, answer_s=_NODE_TIMEOUT_S)
            ) as client:
                checks = client.get(f"/v1/client/allocation/{alloc['ID']}/checks") or {}
        except CliError:
            return bool(alloc.get("CreateIndex", 0) >= deployment.get("CreateIndex", 0))
        return any(check["Status"] == "failure" for check in checks.values())

    def _report_once(self, line: str) -> None:
        if line not in self._printed:
            self._printed.add(line)
            self._event(line, keep=True)

    def _read_allocations(self, identity: str, evaluation: dict[str, Any]) -> list[dict[str, Any]]:
        """Return an evaluation's allocations, and print the warnings of the new ones."""
        rows: list[dict[str, Any]] = self._reader.get(
            f"/v1/evaluation/{identity}/allocations", doing="reading allocations"
        )
        for warning in _load_warnings(
            row for row in rows if row["CreateIndex"] > evaluation["CreateIndex"]
        ):
            self._report_once(warning)
        return rows

    def _allocations(self, identity: str, evaluation: dict[str, Any]) -> None:
        rows = self._read_allocations(identity, evaluation)
        if self._view is not None:
            self._view.evaluation(evaluation, rows)
            return
        for row in sorted(rows, key=lambda r: (r["CreateIndex"], r["Name"])):
            before = self._seen.get(row["ID"])
            self._seen[row["ID"]] = row["ClientStatus"]
            name = self._short(row["ID"])
            if before is None:
                action = "created" if row["CreateIndex"] > evaluation["CreateIndex"] else "modified"
                self._event(
                    f'Allocation "{name}" {action}: node "{self._short(row["NodeID"])}", group "{row["TaskGroup"]}"'
                )
            elif before != row["ClientStatus"]:
                self._event(
                    f'Allocation "{name}" status changed: "{before}" -> "{row["ClientStatus"]}"'
                    + (f" ({row['ClientDescription']})" if row["ClientDescription"] else "")
                )

    def _for_job(self, command: str) -> str:
        """Return a suggested command for the evaluation's job."""
        return format_command(
            self._client.settings, command, [self._job], namespace=self._namespace
        )

    def _short(self, identity: str) -> str:
        return short(identity, self._length)

    def _print(self, text: str) -> None:
        say(text)

    def _headline(self, text: str) -> None:
        if self._view is None:
            say(one_line(f"==> {stamp()}: {text}"))

    def _event(self, text: str, *, keep: bool = False) -> None:
        """Report an event. With `keep`, also print it above the live display."""
        if self._view is None:
            say(one_line(f"    {stamp()}: {text}"))
        elif keep:
            self._view.say(one_line(text))


def _load_warnings(allocs: Iterable[dict[str, Any]]) -> list[str]:
    """Return one warning for each group and node on which allocations were placed despite outside load."""
    warnings = dict.fromkeys(
        f'Warning: group "{alloc["TaskGroup"]}" of job "{alloc["JobID"]}" was {description}'
        for alloc in allocs
        if (description := alloc.get("DesiredDescription") or "").startswith(PLACED_DESPITE)
    )
    return list(warnings)


def _has_recovered(alloc: dict[str, Any]) -> bool:
    """Return whether an allocation has become healthy after failing at startup."""
    states = (alloc.get("TaskStates") or {}).values()
    healthy = (alloc.get("DeploymentStatus") or {}).get("Healthy")
    return bool(healthy) and not any(state.get("Failed") for state in states)


def _progress(deployment: dict[str, Any]) -> str:
    waits = deployment.get("WaitsFor") or {}
    parts = [
        f'group "{name}" '
        + waits.get(name, f"{g['HealthyAllocs']} of {g['DesiredTotal']} healthy")
        + (f" ({g['UnhealthyAllocs']} unhealthy so far)" if g["UnhealthyAllocs"] else "")
        for name, g in sorted((deployment.get("TaskGroups") or {}).items())
    ]
    return f"Deployment {deployment['Status']}: {'; '.join(parts)}"


def _trigger(evaluation: dict[str, Any]) -> str:
    kind = evaluation["TriggeredBy"]
    if kind == "node-update" and evaluation.get("NodeID"):
        return f'Evaluation triggered by node "{short(evaluation["NodeID"])}"'
    return f'Evaluation triggered by job "{evaluation["JobID"]}" ({kind})'
