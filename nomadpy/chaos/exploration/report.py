"""Present an exploration: its verdict, and its findings and coverage as text, JSON, JUnit XML and HTML. Pure."""

from collections.abc import Callable, Iterable, Sequence
from html import escape
from typing import Any

from nomadpy.chaos.experiment.summary import NO_VERDICT, NOT_INJECTED, UNWELL
from nomadpy.chaos.exploration.agenda import OUT_OF_TIME
from nomadpy.chaos.exploration.causes import Finding
from nomadpy.chaos.exploration.diagram import diagram
from nomadpy.chaos.exploration.results import Exploration
from nomadpy.chaos.exploration.trials import Omission, Trial
from nomadpy.faults.reports.junit import Case, junit_document
from nomadpy.faults.reports.page import page
from nomadpy.runtime.printable import counted, in_sentence

TITLE = "Exploration of failed calls"
TRIED = "Failures (! is a finding, ? is unconfirmed)"
_MAX_LISTED = 12

ReplayCommand = Callable[[str], str]
"""Returns the command that replays a value of -replay."""


def judged(exploration: Exploration) -> tuple[int, str]:
    """Return the exit code and the verdict."""
    findings, tried = exploration.findings(), exploration.tried()
    bugs = [finding for finding in findings if exploration.is_replay or not finding.is_warning]
    scope = f"{counted(len(tried), 'failure')} of {counted(len(_subjects(exploration)), 'call')}"
    left = sum(reason == OUT_OF_TIME for reason in exploration.skipped.values())
    if not exploration.is_complete:
        return UNWELL if bugs else NO_VERDICT, f"{exploration.error} Tried only {scope}."
    limit = f" The time limit left out {left} more." if left else ""
    if bugs:
        return UNWELL, f"Tried {scope}, with {counted(len(findings), 'finding')}.{limit}"
    if exploration.damage:
        problem = exploration.damage[0].text
        return NO_VERDICT, f"Tried {scope}. No failure caused this twice, but {problem}"
    if not _subjects(exploration) and not any(t.service or exploration.is_replay for t in tried):
        return (
            NOT_INJECTED,
            "Nothing was tried. Add a -write or -probe that makes a service call another.",
        )
    if any(exploration.is_replay or exploration.is_basic(t) for t in exploration.missed()):
        return NOT_INJECTED, (
            f"Tried only {scope}, because the application stopped making a call. "
            "If a circuit breaker stayed open, raise -recovery-timeout."
        )
    verdict = f"Tried {scope}, and found no problem."
    if findings:
        verdict = f"Tried {scope}, with {counted(len(findings), 'warning')} and no other finding."
    if remaining := len(set(exploration.trials) - tried.keys()) - left:
        verdict += f" It did not try {remaining} more."
    return 0, verdict + limit


def diagram_of(finding: Finding) -> list[str]:
    """Return the diagram of the attempt that showed a finding."""
    request, attempt = finding.recording.request, finding.attempt
    steps = finding.recording.steps if finding.trial.service else attempt.steps
    name = finding.recording.name
    return diagram(
        name, request.entry, attempt.response, steps, finding.trial.failure, attempt.rival
    )


def finding_lines(finding: Finding, replay: ReplayCommand) -> list[str]:
    """Return what follows a finding's sentence."""
    lines = diagram_of(finding)
    similar: dict[str, list[str]] = {}
    for subject, failure in (trial.cell for trial in finding.similar):
        similar.setdefault(subject, []).append(failure)
    if own := similar.pop(finding.trial.cell[0], None):
        lines.append(f"The same happened with {in_sentence(dict.fromkeys(own))}.")
    if similar:
        others = [
            f"{subject} ({' '.join(dict.fromkeys(failures))})"
            for subject, failures in similar.items()
        ]
        lines.append(f"These seem to have the same cause: {_listed(others)}.")
    return [*lines, f"Replay: {replay(finding.trial.spec)}"]


def coverage_rows(exploration: Exploration) -> list[tuple[str, str, str]]:
    """Return each request, call and the failures that were tried, marked as in TRIED."""
    marks = dict.fromkeys(_doubtful(exploration), "?")
    marks |= {trial: "!" for f in exploration.findings() for trial in (f.trial, *f.similar)}
    rows: dict[tuple[str, str], list[str]] = {}
    for trial in exploration.tried():
        subject, failure = trial.cell
        rows.setdefault((trial.request, subject), []).append(failure + marks.get(trial, ""))
    order = list(exploration.recordings)
    rows = dict(sorted(rows.items(), key=lambda row: order.index(row[0][0])))
    return [(*key, " ".join(failures)) for key, failures in rows.items()]


def closing_sections(exploration: Exploration) -> dict[str, list[str]]:
    """Return the sections that follow the coverage, by heading."""
    sections = {"Not tried": _omission_lines(exploration), "Notes": _notes(exploration)}
    return {heading: lines for heading, lines in sections.items() if lines}


def _omission_lines(exploration: Exploration) -> list[str]:
    """Return what was not tried, with one line for each reason."""
    by_reason: dict[str, dict[str, dict[str, None]]] = {}
    for omission in exploration.untried():
        subjects = by_reason.setdefault(omission.reason, {})
        subjects.setdefault(omission.subject, {}).update(dict.fromkeys(omission.failures))
    lines = []
    for reason, subjects in by_reason.items():
        by_failures: dict[str, list[str]] = {}
        for subject, failures in subjects.items():
            by_failures.setdefault(in_sentence(failures) if failures else "", []).append(subject)
        for failures_text, names in by_failures.items():
            prefix = f"{failures_text} for " if failures_text else ""
            lines.append(f"{prefix}{_listed(names)}: {reason}.")
    if exploration.background and not exploration.is_replay:
        calls = "; ".join(map(str, exploration.background))
        lines.append(f"Background calls, unless they carry the request's ID: {calls}.")
    return lines


def _listed(texts: Sequence[str]) -> str:
    shown = "; ".join(texts[:_MAX_LISTED])
    if len(texts) <= _MAX_LISTED:
        return shown
    return f"{shown}; and {len(texts) - _MAX_LISTED} more, which -json lists"


def _notes(exploration: Exploration) -> list[str]:
    """Return what limits the verdict."""
    notes = [f"Seen once, but not when repeated: {f.sentence}" for f in exploration.unconfirmed()]
    if specs := dict.fromkeys(a.trial.spec for a in exploration.suspects if a.trial):
        notes.append(
            f"The data was still wrong after these, but the run ended first: {'; '.join(specs)}."
        )
    if specs := dict.fromkeys(trial.spec for trial in exploration.slow_recoveries):
        notes.append(
            "The application did not recover promptly after these, and was restarted. "
            f"To see whether it would have recovered, use -replay: {'; '.join(specs)}."
        )
    if exploration.masked_attempts and exploration.damage and len(exploration.trials) > 1:
        notes.append(
            "After the invariant first failed, later failures were judged by changes in its output. "
            "Explore again once these findings are fixed."
        )
    return [*notes, *exploration.notes]


def as_json(exploration: Exploration) -> dict[str, Any]:
    """Return the document that -json prints."""
    status, verdict = judged(exploration)
    return {
        "ExitCode": status,
        "Verdict": verdict,
        "Findings": _findings_json(exploration.findings()),
        "Unconfirmed": _findings_json(exploration.unconfirmed()),
        "Tried": [
            {"Request": trial.request, "Replay": trial.spec, "Attempts": len(attempts)}
            for trial, attempts in exploration.tried().items()
        ],
        "NotTried": list(map(_omission_json, exploration.untried())),
        "Background": list(map(str, exploration.background)),
        "Notes": _notes(exploration),
    }


def junit(exploration: Exploration) -> str:
    """Return a test case for each trial and omission, and one for the verdict."""
    findings = {trial: f for f in exploration.findings() for trial in (f.trial, *f.similar)}
    cases, doubtful = [], _doubtful(exploration)
    for trial in exploration.tried():
        name = f"{trial.request}: {trial.spec}"
        if (finding := findings.get(trial)) is None:
            is_doubtful = trial in doubtful
            text = "a problem was seen, but not confirmed" if is_doubtful else "handled"
            cases.append(Case(name, "skipped" if is_doubtful else "", [text]))
            continue
        tag = "" if finding.is_warning and not exploration.is_replay else "failure"
        cases.append(Case(name, tag, [finding.sentence, *diagram_of(finding)]))
    for omission in exploration.untried():
        name = f"{omission.request}: {','.join(omission.failures) or 'all'}={omission.subject}"
        cases.append(Case(name, "skipped", [omission.reason]))
    status, verdict = judged(exploration)
    cases.append(Case("verdict", {0: "", UNWELL: "failure"}.get(status, "error"), [verdict]))
    return junit_document(TITLE, cases)


def html(exploration: Exploration) -> str:
    """Return a self-contained page."""
    status, verdict = judged(exploration)
    grade = {0: "valid", UNWELL: "invalid"}.get(status, "unknown")
    parts = [f"<h1>{TITLE}</h1><p class='first {grade}'>{escape(verdict)}</p>"]
    for number, finding in enumerate(exploration.findings(), 1):
        lines = "\n".join(finding_lines(finding, lambda spec: f"-replay '{spec}'"))
        heading = f"{'Warning' if finding.is_warning else 'Finding'} {number}"
        parts.append(f"<h2>{heading}</h2><p class=first>{escape(finding.sentence)}</p>")
        parts.append(f"<pre>{escape(lines)}</pre>")
    parts.append(f"<h2>Tried</h2><table><tr><th>Request<th>Call<th>{TRIED}")
    parts += ["<tr><td>" + "<td>".join(map(escape, row)) for row in coverage_rows(exploration)]
    parts.append("</table>")
    for heading, texts in closing_sections(exploration).items():
        parts += [f"<h2>{heading}</h2>", *(f"<p>{escape(text)}</p>" for text in texts)]
    return page(TITLE, "".join(parts))


def _doubtful(exploration: Exploration) -> set[Trial]:
    suspects = {attempt.trial for attempt in exploration.suspects if attempt.trial}
    unconfirmed = {finding.trial for finding in exploration.unconfirmed()}
    return suspects | unconfirmed | set(exploration.slow_recoveries)


def _subjects(exploration: Exploration) -> set[object]:
    return {
        (trial.request, step)
        for trial in exploration.tried()
        for step in (trial.step, trial.then.step if trial.then else None)
        if step
    }


def _findings_json(findings: Iterable[Finding]) -> list[dict[str, Any]]:
    return [
        {
            "Request": finding.trial.request,
            "Replay": finding.trial.spec,
            "Similar": [trial.spec for trial in finding.similar],
            "Kinds": [symptom.kind for symptom in finding.symptoms],
            "Warning": finding.is_warning,
            "Summary": finding.sentence,
            "Diagram": diagram_of(finding),
        }
        for finding in findings
    ]


def _omission_json(omission: Omission) -> dict[str, Any]:
    return {
        "Request": omission.request,
        "Call": omission.subject,
        "Failures": omission.failures,
        "Reason": omission.reason,
    }
