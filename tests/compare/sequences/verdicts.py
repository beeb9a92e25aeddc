"""Find the steps in which two histories differ, and shrink a sequence to the steps that matter."""

from collections.abc import Callable
from dataclasses import dataclass

import msgspec

from nomadpy.simulator.sequences.experience import History, violations
from nomadpy.simulator.sequences.steps import Sequence, simplifications
from tests.compare.sequences.deliberate import RULES, Difference, running_after

DIFFERENT = "differs from Nomad"


@dataclass
class Verdict:
    """problem: the first broken property or unexplained difference, in step `at`. compared: a number of steps."""

    deliberate: list[str]
    compared: int = 0
    problem: str = ""
    at: int = 0


def judge(sequence: Sequence, nomad: History, nomadpy: History) -> Verdict:
    """After a deliberate difference, the comparison continues only if both still run the same tasks."""
    verdict = Verdict([])
    for at in range(len(nomad)):
        verdict.compared += 1
        if nomad[at] == nomadpy[at]:
            continue
        subjects = _explain(sequence, nomad[: at + 1], nomadpy[: at + 1])
        if "" in subjects:
            verdict.problem, verdict.at = DIFFERENT, at
            break
        verdict.deliberate += subjects
        if running_after(nomad[: at + 1]) != running_after(nomadpy[: at + 1]):
            break
    if broken := violations(sequence, nomadpy):
        verdict.at, verdict.problem = broken[0]
    return verdict


def _explain(sequence: Sequence, nomad: History, nomadpy: History) -> list[str]:
    """Return a rule's subject, or "", for each instance that differs in the last step."""
    instances = sorted({event.instance for event in (*nomad[-1], *nomadpy[-1])})
    differences = [Difference(sequence, nomad, nomadpy, instance) for instance in instances]
    return [
        next((subject for subject, rule in RULES.items() if rule(difference)), "")
        for difference in differences
        if difference.theirs != difference.ours
    ]


def shrink(
    sequence: Sequence, verdict: Verdict, check: Callable[[list[Sequence]], list[Verdict]]
) -> tuple[Sequence, Verdict]:
    """Return the simplest sequence with the same kind of problem. Each call of `check` needs only one cluster."""
    kind = verdict.problem.partition(":")[0]
    while True:
        prefix = msgspec.structs.replace(sequence, steps=sequence.steps[: verdict.at])
        by_cluster = {}
        for candidate in (prefix, *simplifications(prefix)):
            if candidate != sequence:
                by_cluster.setdefault(candidate.cluster_steps, []).append(candidate)
        for cluster_steps in sorted(by_cluster, key=len):
            results = zip(by_cluster[cluster_steps], check(by_cluster[cluster_steps]), strict=True)
            if failing := [pair for pair in results if pair[1].problem.startswith(kind)]:
                sequence, verdict = min(failing, key=lambda pair: len(str(pair[0])))
                break
        else:
            return sequence, verdict


def describe(sequence: Sequence, nomad: History, nomadpy: History, verdict: Verdict) -> str:
    """Return both histories, up to the problem if there is one."""
    lines = [f"'{sequence}'"]
    for at, step in enumerate(sequence.played_steps):
        theirs, ours = (", ".join(map(str, side[at])) or "-" for side in (nomad, nomadpy))
        if theirs == ours:
            lines.append(f"  {step!s:16}{ours}")
        else:
            lines += [f"  {step!s:16}Nomad:   {theirs}", f"  {'':16}nomadpy: {ours}"]
        if verdict.problem and at == verdict.at:
            lines.append(f"  Problem: {verdict.problem}")
            break
    lines += [f"  Deliberate: {subject}" for subject in dict.fromkeys(verdict.deliberate)]
    return "\n".join(lines)
