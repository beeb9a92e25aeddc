"""Validate constraints, affinities and spreads."""

from collections.abc import Iterable

from nomadpy.hcl.durations import go_quote
from nomadpy.jobspec.validation import patterns
from nomadpy.models.jobs.constraint import Affinity, Constraint, Spread
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.jobs.resources import RequestedDevice
from nomadpy.models.jobs.task import Task
from nomadpy.models.scheduling import neighbors
from nomadpy.runtime.regexp import pattern_error

COMPARISONS = frozenset(("=", "==", "is", "!=", "not", "<", "<=", ">", ">="))
SETS = frozenset(("set_contains", "set_contains_all", "set_contains_any"))


def constraint_errors(constraint: Constraint) -> list[str]:
    """Return a constraint's validation errors."""
    if not constraint.operand:
        return ["Missing constraint operand"]
    operand, right = constraint.operand, constraint.r_target
    problems: list[str] = []
    needs_left = True
    if operand == "distinct_hosts":
        needs_left = False
        if right.lower() not in ("", "1", "t", "true", "0", "f", "false"):
            problems.append(f"Failed to convert RTarget {go_quote(right)} to bool")
    elif operand == "distinct_property":
        problems += _distinct_count(right)
    elif operand in neighbors.OPERATORS:
        needs_left = False
        problems += _named_jobs(constraint)
    elif operand in ("is_set", "is_not_set"):
        if right:
            problems.append(f"Operator {go_quote(operand)} does not support an RTarget")
    else:
        problems += _matching(operand, right, f"Unknown constraint type {go_quote(operand)}")
    if needs_left and not constraint.l_target:
        problems.append("No LTarget provided but is required by constraint")
    return problems


def affinity_errors(affinity: Affinity) -> list[str]:
    """Return an affinity's validation errors."""
    if not affinity.operand:
        return ["Missing affinity operand"]
    unknown = f"Unknown affinity operator {go_quote(affinity.operand)}"
    if affinity.operand in neighbors.OPERATORS:
        problems = _named_jobs(affinity)
    else:
        problems = _matching(affinity.operand, affinity.r_target, unknown)
        if not affinity.l_target:
            problems.append("No LTarget provided but is required")
    if affinity.weight == 0:
        problems.append("Affinity weight cannot be zero")
    elif affinity.weight is not None and not -100 <= affinity.weight <= 100:
        problems.append("Affinity weight must be within the range [-100,100]")
    return problems


def spread_errors(spread: Spread) -> list[str]:
    """Return a spread's validation errors."""
    problems: list[str] = []
    if not spread.attribute:
        problems.append("Missing spread attribute")
    if spread.weight is None or not 0 < spread.weight <= 100:
        problems.append("Spread block must have a positive weight from 0 to 100")
    seen: set[str] = set()
    total = 0
    for target in spread.spread_target or []:
        if target.value in seen:
            problems.append(f"Spread target value {go_quote(target.value)} already defined")
        seen.add(target.value)
        if not 0 <= target.percent <= 100:
            problems.append(
                f"Spread target percentage for value {go_quote(target.value)} must be between 0 and 100"
            )
        total += target.percent
    if total > 100:
        problems.append(
            f"Sum of spread target percentages must not be greater than 100%; got {total}%"
        )
    return problems


def _matching(operand: str, right: str, unknown: str) -> list[str]:
    """Validate the operators that constraints and affinities share."""
    if operand in SETS:
        if not right:
            return ["Set contains constraint requires an RTarget"]
    elif operand == "regexp":
        problem = pattern_error(right)
        if problem:
            return [f"Regular expression failed to compile: {problem}"]
    elif operand in ("version", "semver"):
        problem = patterns.version_constraint_error(right)
        if problem:
            return [f"{operand.capitalize()} constraint is invalid: {problem}"]
    elif operand in COMPARISONS:
        if not right:
            return [f"Operator {go_quote(operand)} requires an RTarget"]
    else:
        return [unknown]
    return []


def neighbor_errors(job: Job) -> list[str]:
    """Return the errors of `with_job` and `without_job` rules that depend on where they appear."""
    groups = job.task_groups or []
    tasks = [task for group in groups for task in group.tasks or ()]
    devices = [
        device for task in tasks if task.resources for device in task.resources.devices or ()
    ]
    problems = [
        f"Operator {go_quote(rule.operand)} is not allowed in a task; move it to the group"
        for rule in _neighbor_rules([*tasks, *devices])
    ]
    for rule in _neighbor_rules([job, *groups]):
        operand = go_quote(rule.operand)
        if job.type in ("system", "sysbatch"):
            problems.append(f"Operator {operand} is only for service and batch jobs")
        elif job.id in neighbors.named_jobs(rule):
            problems.append(
                f"Operator {operand} must name another job; use distinct_hosts or spread within a job"
            )
    return problems


def _neighbor_rules(
    blocks: Iterable[Job | TaskGroup | Task | RequestedDevice],
) -> list[Constraint | Affinity]:
    rules: list[Constraint | Affinity] = []
    for block in blocks:
        rules += [*(block.constraints or ()), *(block.affinities or ())]
    return [rule for rule in rules if rule.operand in neighbors.OPERATORS]


def _named_jobs(rule: Constraint | Affinity) -> list[str]:
    names = neighbors.named_jobs(rule)
    operand = go_quote(rule.operand)
    if not all(names) or len(names) > neighbors.MAX_NAMED_JOBS:
        return [
            f"Operator {operand} requires a value with 1 to {neighbors.MAX_NAMED_JOBS} job IDs, separated by commas"
        ]
    if rule.l_target and not rule.l_target.startswith("${"):
        return [f"Operator {operand} takes a node attribute such as ${{node.datacenter}}, or none"]
    return []


def _distinct_count(right: str) -> list[str]:
    if not right:
        return []
    if not (right.isascii() and right.isdigit()):
        return [
            f"Failed to convert RTarget {go_quote(right)} to uint64: "
            f"strconv.ParseUint: parsing {go_quote(right)}: invalid syntax"
        ]
    if int(right) < 1:
        return [f"Distinct Property must have an allowed count of 1 or greater: {int(right)} < 1"]
    return []
