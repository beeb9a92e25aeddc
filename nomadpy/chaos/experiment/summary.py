"""A run's exit code and verdict, and their forms for programs: JSON and JUnit XML. Pure."""

from collections import Counter
from collections.abc import Sequence
from typing import Any

import msgspec

from nomadpy.chaos.experiment.coverage import Coverage
from nomadpy.chaos.experiment.findings import FaultResult, assess
from nomadpy.chaos.experiment.invariant import INVARIANT
from nomadpy.chaos.experiment.outcome import FINISHED, Outcome
from nomadpy.chaos.experiment.verdict import Row
from nomadpy.faults.reports.junit import Case, junit_document

UNWELL, NOT_INJECTED, NO_VERDICT = 1, 2, 3
_JUNIT_TAGS = {"failed": "failure", "error": "error", "passed": "", "warning": ""}


def judged(outcome: Outcome, found: Sequence[Row] = ()) -> tuple[int, str]:  # noqa: ARG001
    """Return the exit code and a short summary of the run. `found` is accepted for compatibility."""
    status, verdict = _verdict(outcome, assess(outcome))
    failed = sum(call.done.type != "ok" for call in outcome.calls)
    sentences = [
        verdict,
        *(f"{s.fault}: {s.trouble.rstrip('.')}." for s in outcome.strikes if s.trouble),
    ]
    if outcome.calls:
        sentences.append(f"{failed} of {len(outcome.calls)} requests failed.")
    else:
        sentences.append("No requests were sent.")
    if outcome.unsent_ns:
        sentences.append(
            f"This machine was too busy to send {len(outcome.unsent_ns)} more, so latencies may be too high. Lower -rate."
        )
    if outcome.left_behind:
        sentences.append(f"The workload's data was not removed: {outcome.left_behind}.")
    return status, " ".join(filter(None, sentences))


def _verdict(outcome: Outcome, results: Sequence[FaultResult]) -> tuple[int, str]:
    def names(grade: str) -> str:
        return ", ".join(dict.fromkeys(r.fault for r in results if r.result == grade))

    subject = "application" if outcome.criteria.subjects else "service"
    if refuted := [check for check in outcome.checks if check.valid is False]:
        subject = "application" if refuted[0].checker in ("ledger", INVARIANT) else "cluster"
        return UNWELL, f"The {subject} was not consistent: {refuted[0].summary}."
    if outcome.interrupted:
        return NO_VERDICT, "Interrupted."
    if outcome.given_up:
        return UNWELL, f"Aborted: {outcome.given_up}."
    if broken := [r.fault for r in results if r.result == "failed" and r.recovery_s is None]:
        return UNWELL, f"The {subject} did not recover from {', '.join(dict.fromkeys(broken))}."
    if names("failed"):
        return UNWELL, f"The {subject} failed the test under {names('failed')}."
    if stuck := ", ".join(dict.fromkeys(s.fault for s in outcome.strikes if s.stuck)):
        return NOT_INJECTED, f"{stuck} may still be active, so recovery was not evaluated."
    if finished := [o.service for o in outcome.outages if (o.end_ns, o.reason) == (None, FINISHED)]:
        advice = "If it is a one-off task, run the test again. A worker needs `restart: always`."
        return NO_VERDICT, f"{finished[0]} exited with code 0 during the test. {advice}"
    if names("error") or outcome.left_behind:
        return NOT_INJECTED, ""
    grades = Counter(result.result for result in results)
    if grades["no effect"] and not (outcome.criteria.is_survey and len(grades) > 1):
        advice = "Add a probe that uses the target"
        if any(strike.is_concurrent for strike in outcome.strikes):
            advice += ", or run it alone in case a concurrent fault kept requests from reaching it"
        return NOT_INJECTED, f"{names('no effect')} had no effect. {advice}."
    if outcome.unobserved:
        return NO_VERDICT, f"The jobs' health is unknown: {outcome.unobserved.rstrip('.')}."
    if down := [outage for outage in outcome.outages if outage.end_ns is None]:
        return (
            NO_VERDICT,
            f"{down[0].service} was unhealthy before the first fault: {down[0].reason}.",
        )
    if outcome.skipped:
        return UNWELL, f"The {subject} did not recover within -recovery-timeout."
    if undecided := [check.summary for check in outcome.checks if check.valid is None]:
        return NO_VERDICT, f"The consistency check was inconclusive: {undecided[0]}."
    # An invariant holds on an idle application too, so it does not show that anything was tested.
    has_workload = any(check.checker != INVARIANT for check in outcome.checks)
    if not results:
        if has_workload:
            return 0, "No faults were injected."
        return NOT_INJECTED, "No faults were injected, so nothing was tested."
    tested = grades["passed"] + grades["warning"]
    if grades["not tested"] and not (outcome.criteria.is_survey and tested):
        return NOT_INJECTED, f"Not tested: {names('not tested')}. Add a probe that uses the target."
    if not (tested or has_workload or outcome.criteria.objectives):
        advice = "If requests are not meant to notice, add -require 'errors = 0'."
        return NOT_INJECTED, f"No effect of {names('unverified')} was observed. {advice}"
    sentences = []
    if grades["not tested"]:
        sentences.append(
            f"The {subject} recovered, but only {tested} of {len(results)} faults were tested. "
            "The findings explain how to test the others."
        )
    elif tested:
        scope = " that had an effect" if grades["no effect"] or grades["unverified"] else ""
        sentences.append(f"The {subject} recovered from every fault{scope}.")
    if grades["unverified"]:
        sentences.append(f"No effect of {names('unverified')} was observed.")
    if grades["warning"]:
        sentences.append(f"See the warnings for {names('warning')}.")
    return 0, " ".join(sentences)


def as_json(outcome: Outcome, rows: Sequence[Row]) -> dict[str, Any]:
    """Return the document that -json prints."""
    status, verdict = judged(outcome)
    return {
        "ExitCode": status,
        "Verdict": verdict,
        "GivenUp": outcome.given_up,
        "Interrupted": outcome.interrupted,
        "Faults": msgspec.to_builtins(assess(outcome)),
        "Links": msgspec.to_builtins(Coverage(outcome).links()),
        "Rows": msgspec.to_builtins(rows),
        "Checks": [
            {"Checker": c.checker, "Valid": c.valid, "Summary": c.summary, "Offending": c.offending}
            for c in outcome.checks
        ],
    }


def junit(outcome: Outcome) -> str:
    """Return a test case for each fault and check, and one for the verdict, so that the file agrees with the exit code."""
    cases = []
    for result in assess(outcome):
        lines = [*(result.findings or [result.effect or result.result]), *result.logs]
        seconds = result.end_s - result.begin_s + (result.recovery_s or 0)
        cases.append(Case(result.fault, _JUNIT_TAGS.get(result.result, "skipped"), lines, seconds))
    for check in outcome.checks:
        tag = {True: "", False: "failure", None: "error"}[check.valid]
        cases.append(Case(check.checker, tag, [check.summary, *check.offending]))
    status, verdict = judged(outcome)
    cases.append(Case("verdict", {0: "", UNWELL: "failure"}.get(status, "error"), [verdict]))
    return junit_document(outcome.criteria.title, cases)
