"""Suggest how to get a group placed, in terms that require no knowledge of scheduler internals.

A fix is suggested only after the scheduler has placed the group with it (trials.py).
"""

import bisect
import difflib
import functools
import math
import shlex
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NamedTuple

import msgspec

from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.nodes.node import ALL_POOL, Node
from nomadpy.models.scheduling.explanation import NodeVerdict
from nomadpy.models.scheduling.neighbors import WITH_JOB, WITHOUT_JOB
from nomadpy.models.statuses import REBOOTING
from nomadpy.scheduler.explain.trials import Placed, Trials
from nomadpy.scheduler.operators import holds
from nomadpy.scheduler.placement.cluster import NodeState
from nomadpy.scheduler.placement.feasibility import Requirements, has_driver, resolve
from nomadpy.scheduler.placement.resource_request import GroupAsk

HAS_ITS_SHARE = (
    "the job has reached its fair share, so free capacity is offered to frameworks first"
)
STOPPING = "stopping"
"""The `has` value of a temporary obstacle: a stopping allocation holds the resource and has not exited yet."""
_MAX_LISTED = 6
_KNOWN_DRIVERS = ("docker", "exec", "java", "podman", "qemu", "raw_exec")
_SWITCH = {
    "service": "-preempt-service-scheduler",
    "batch": "-preempt-batch-scheduler",
    "system": "-preempt-system-scheduler",
    "sysbatch": "-preempt-sysbatch-scheduler",
}
_CAVEATS = {
    Placed.ALL: "",
    Placed.SOME: "That would place only some of the missing allocations",
    Placed.NONE: "That alone would not place the group",
    Placed.UNKNOWN: "That may not be enough to place the group",
}


class _Dimension(NamedTuple):
    """A resource's obstacle kind, field in Amount, name in a job file, and unit."""

    kind: str
    field: str
    setting: str
    unit: str


_DIMENSIONS = (
    _Dimension("cpu", "cpu", "cpu", "MHz"),
    _Dimension("memory", "memory_mb", "memory", "MiB"),
    _Dimension("disk", "disk_mb", "ephemeral_disk size", "MiB"),
)
_SIZE_KINDS = tuple(dimension.kind for dimension in _DIMENSIONS)
_Sizes = dict[_Dimension, int]


class Facts(msgspec.Struct, frozen=True):
    """The inputs to the suggestions.

    rows: the nodes' usage, without the allocations that the group replaces.
    held: messages about sticky volumes that pin the group to a node. halted: why nothing is being placed even
    though nodes may have capacity, or "". over_quota: the namespace quota limits that one more allocation would
    exceed, each prefixed with the quota name. missing: how many allocations are not placed. trials: checks the fixes.
    """

    job: Job
    group: TaskGroup
    wanted: Requirements
    nodes: Sequence[Node]
    rows: Sequence[NodeState]
    verdicts: Sequence[NodeVerdict]
    ask: GroupAsk
    preemption_would_help: bool
    preemption_allowed: bool
    held: Sequence[str] = ()
    halted: str = ""
    over_quota: Sequence[str] = ()
    missing: int = 1
    trials: Trials | None = None


def summary(facts: Facts, count: int, placed: int, missing: int, fitting: int) -> str:
    """Summarize the group's status in one sentence."""
    total = len(facts.verdicts)
    if facts.job.stop:
        return "the job is stopped, so there is nothing to place"
    if not missing:
        if facts.job.type == "batch" and placed < count:
            return f"{placed} of {count} running, none waiting for placement; {_capacity_text(fitting, total)}"
        if placed > count:
            extra = f"{placed - count} more than the desired {count}"
            return f"{placed} placed, {extra} (canaries, or about to stop); {_capacity_text(fitting, total)}"
        return f"{placed} of {count} placed; {_capacity_text(fitting, total)}"
    if not total:
        return "the cluster has no nodes"
    if facts.halted:
        return f"{missing} of {count} {'is' if missing == 1 else 'are'} missing: {facts.halted}"
    if facts.over_quota:
        return (
            f'{missing} of {count} cannot be placed: the quota for namespace "{facts.job.namespace}" '
            f"is exhausted. {'; '.join(facts.over_quota)}"
        )
    if fitting:
        return (
            f"{missing} of {count} not placed yet, but {_capacity_text(fitting, total)}; "
            "placement will be retried at the job's next evaluation"
        )
    reason = (
        "the only node does not meet the requirements"
        if total == 1
        else f"none of the {total} nodes meets the requirements"
    )
    return f"{missing} of {count} cannot be placed: {reason}"


def suggest(facts: Facts) -> list[str]:
    """Return suggestions, most reliable first, or an empty list if there are none."""
    if not facts.nodes:
        return [
            "no clients have registered; start one: nomadpy agent -config FILE (with client { enabled = true })"
        ]
    suggestions = [
        *_halted(facts),
        *_quota(facts),
        *_pools(facts),
        *_datacenters(facts),
        *_drivers(facts),
        *_constraints(facts),
        *_neighbors(facts),
        *_volumes(facts),
        *_sizes(facts),
        *_exits(facts),
        *_ports(facts),
        *_eligibility(facts),
        *_preemption(facts),
    ]
    if not suggestions and not any(verdict.fits for verdict in facts.verdicts):
        suggestions.append(
            "each requirement is met by at least one node, but no node meets all of them; see the nodes below"
        )
    return suggestions


def _neighbors(facts: Facts) -> Iterator[str]:
    kinds = {obstacle.kind for verdict in facts.verdicts for obstacle in verdict.obstacles or ()}
    if WITH_JOB in kinds:
        yield "it must run with another job; start that job, or free capacity on its nodes"
    if WITHOUT_JOB in kinds:
        yield "it must run away from another job; add a node, or stop that job"


def distinct_text(problem: str, node: str) -> str:
    """Describe a node that other allocations rule out."""
    operator, _, jobs = problem.partition(": ")
    if operator == WITH_JOB:
        return f'with_job: "{jobs}" has no allocation on or near {node}'
    if operator == WITHOUT_JOB:
        return f'without_job: "{jobs}" has an allocation on or near {node}'
    if problem == "distinct_hosts":
        return f"distinct_hosts: the job already has an allocation on {node}"
    return problem


def port_text(problem: str) -> str:
    """Describe a network request that could not be satisfied."""
    if "reserved port collision" in problem:
        port = problem.rpartition("=")[2]
        return f"port {port} is in use"
    return problem.removeprefix("network: ")


def near(word: str, known: Iterable[str]) -> str:
    """` Did you mean "x"?` for the known word that is closest, or ""."""
    close = difflib.get_close_matches(word, list(known), 1, 0.6)
    return f' Did you mean "{close[0]}"?' if close else ""


def _tried(facts: Facts, fix: Callable[[Trials], Placed]) -> Placed:
    return Placed.UNKNOWN if facts.trials is None else fix(facts.trials)


def _with_caveat(text: str, placed: Placed) -> str:
    return text if placed is Placed.ALL else f"{text}. {_CAVEATS[placed]}"


def _if_helpful(facts: Facts, text: str, fix: Callable[[Trials], Placed]) -> list[str]:
    """Return the suggestion, unless its fix would place nothing."""
    placed = _tried(facts, fix)
    return [] if placed is Placed.NONE else [_with_caveat(text, placed)]


def _respelling(facts: Facts, field: str, typo: str, known: Iterable[str], form: str = "{}") -> str:
    """Like `near`, and say so if the correction is not enough. form: how the job's field spells a word."""
    close = difflib.get_close_matches(typo, list(known), 1, 0.6)
    if not close:
        return ""
    old, new = form.format(typo), form.format(close[0])
    placed = _tried(facts, lambda trials: trials.respelling(facts.group, field, old, new))
    return f"{near(typo, close)} {_CAVEATS[placed]}".rstrip()


def _capacity_text(fitting: int, total: int) -> str:
    if total == 1:
        return f"the only node has {'capacity for at least one more' if fitting else 'no capacity for another'}"
    return f"{fitting} of {total} nodes can fit at least one more"


def _listed(words: Iterable[str]) -> str:
    """List the first few words, and count the rest."""
    ordered = list(words)
    suffix = f" and {len(ordered) - _MAX_LISTED} more" if len(ordered) > _MAX_LISTED else ""
    return ", ".join(ordered[:_MAX_LISTED]) + suffix


def _pools(facts: Facts) -> list[str]:
    pool = facts.job.node_pool
    available = sorted({node.node_pool or "default" for node in facts.nodes})
    if pool in ("", ALL_POOL) or pool in available:
        return []
    hint = _respelling(facts, "node_pool", pool, available)
    return [f'no node is in node pool "{pool}"; available: {_listed(available)}.{hint}']


def _datacenters(facts: Facts) -> list[str]:
    blocked = [v for v in facts.verdicts if any(o.kind == "datacenter" for o in v.obstacles or ())]
    if len(blocked) < len(facts.verdicts):
        return []
    requested = facts.job.datacenters or []
    available = sorted({node.datacenter for node in facts.nodes})
    hint = _respelling(facts, "datacenters", requested[0], available) if requested else ""
    return [
        f"no node is in datacenter {_listed(requested)}; available: {_listed(available)}.{hint}"
    ]


def _drivers(facts: Facts) -> list[str]:
    suggestions: list[str] = []
    for driver in facts.wanted.drivers:
        if any(has_driver(node, driver) for node in facts.nodes):
            continue
        healthy_drivers = sorted(
            {
                name
                for node in facts.nodes
                for name, info in (node.drivers or {}).items()
                if info.detected and info.healthy
            }
        )
        unhealthy = [
            node.name
            for node in facts.nodes
            if (info := (node.drivers or {}).get(driver)) is not None
            and info.detected
            and not info.healthy
        ]
        if unhealthy:
            suggestions.append(
                f'driver "{driver}" is detected but unhealthy on {_listed(unhealthy)}'
            )
        else:
            available = _listed(healthy_drivers) or "none"
            hint = _respelling(facts, "driver", driver, healthy_drivers)
            if (
                not hint
                and driver not in _KNOWN_DRIVERS
                and (other := near(driver, _KNOWN_DRIVERS))
            ):
                hint = f"{other} No node has that driver either"
            suggestions.append(f'no node has driver "{driver}"; available: {available}.{hint}')
    return suggestions


def _constraints(facts: Facts) -> list[str]:
    suggestions: list[str] = []
    for constraint in facts.wanted.constraints:
        operator = constraint.operand or "="
        values: dict[str, int] = {}
        matching = unset = 0
        for node in facts.nodes:
            left = resolve(constraint.l_target, node)
            matching += holds(operator, left, resolve(constraint.r_target, node))
            if left is None:
                unset += 1
            else:
                values[left] = values.get(left, 0) + 1
        if matching:
            continue
        expression = f"{constraint.l_target} {operator} {constraint.r_target}".strip()
        if unset == len(facts.nodes):
            name = constraint.l_target.removeprefix("${").removesuffix("}")
            hint = _respelling(facts, "l_target", name, _targets(facts.nodes), "${{{}}}")
            suggestions.append(
                f"no node has {constraint.l_target}, which is used in constraint {expression}.{hint}"
            )
            continue
        available = _listed(
            f'"{value}" ({number} {"node" if number == 1 else "nodes"})'
            for value, number in sorted(values.items(), key=lambda pair: (-pair[1], pair[0]))
        )
        is_equality = operator in ("=", "==", "is")
        hint = _respelling(facts, "r_target", constraint.r_target, values) if is_equality else ""
        suggestions.append(f"no node meets constraint {expression}; nodes have: {available}.{hint}")
    return suggestions


def _targets(nodes: Sequence[Node]) -> set[str]:
    """Return every target that a constraint can refer to."""
    names = {"node.datacenter", "node.class", "node.pool", "node.unique.id", "node.unique.name"}
    for node in nodes:
        names.update(f"attr.{name}" for name in node.attributes or ())
        names.update(f"meta.{name}" for name in node.meta or ())
    return names


def _volumes(facts: Facts) -> list[str]:
    available: dict[str, list[str]] = {}
    for node in facts.nodes:
        for name in dict.fromkeys(
            volume.name or key for key, volume in (node.host_volumes or {}).items()
        ):
            available.setdefault(name, []).append(node.name)
    listing = _listed(f"{name} ({_listed(sorted(available[name]))})" for name in sorted(available))
    suggestions = [
        f'no node has host volume "{source}"; available: {listing or "none"}.'
        + _respelling(facts, "source", source, sorted(available))
        for source, _ in facts.wanted.host_volumes
        if source not in available
    ]
    if suggestions:
        return [*facts.held, *suggestions]
    # Volumes with these names exist, but none is usable.
    reasons: dict[str, list[str]] = {}
    for verdict in facts.verdicts:
        if verdict.fits:
            return []
        for obstacle in verdict.obstacles or ():
            if obstacle.kind == "host volume":
                reasons.setdefault(obstacle.text, []).append(verdict.node_name)
    descriptions = [
        f"node {names[0]}{f' and {len(names) - 1} more' if len(names) > 1 else ''}: {text}"
        for text, names in reasons.items()
        if "has no host volume" not in text
    ]
    return [
        *facts.held,
        *([f"no usable volume: {'; '.join(descriptions[:_MAX_LISTED])}"] if descriptions else []),
    ]


def _sizes(facts: Facts) -> list[str]:
    """Report the requests that are too large for every node, and the size that would fit."""
    usable = {
        verdict.node_id
        for verdict in facts.verdicts
        if all(o.kind in (*_SIZE_KINDS, "network") for o in verdict.obstacles or ())
    }
    rows = [row for row in facts.rows if row.node.id in usable] or list(facts.rows)
    if not rows or any(verdict.fits for verdict in facts.verdicts):
        return []
    suggestions: list[str] = []
    has_promised = False
    for dimension in _DIMENSIONS:
        if text := _shortage(facts, dimension, rows, is_usable=bool(usable)):
            promise = _promise(facts, _smaller(facts, dimension))
            has_promised = has_promised or bool(promise)
            suggestions.append(text + promise)
    if (
        not suggestions
        and usable
        and all(
            any(o.kind in _SIZE_KINDS for o in v.obstacles or ())
            for v in facts.verdicts
            if v.node_id in usable
        )
    ):
        text = "no single node has enough of every resource; add a node or request less (see the closest nodes)"
        promise = _promise(facts, (s for d in _DIMENSIONS for s in _smaller(facts, d)))
        has_promised = bool(promise)
        suggestions.append(text + promise)
    if suggestions and usable and not has_promised:
        suggestions[-1] += _promise(facts, _smaller_together(facts, rows))
    return suggestions


def _shortage(
    facts: Facts, dimension: _Dimension, rows: Sequence[NodeState], *, is_usable: bool
) -> str:
    """Describe a request that none of the nodes has room for, or return "". is_usable: only their size is in the way."""
    _, name, setting, unit = dimension
    free = {row.node.name: getattr(row.have, name) - getattr(row, name) for row in rows}
    requested = min(getattr(facts.ask.amount(row.have), name) for row in rows)
    max_free = max(free.values())
    if requested <= max_free:
        return ""
    largest = max(rows, key=lambda row: getattr(row.have, name))
    total = getattr(largest.have, name)
    if requested > total:
        return (
            f"{setting} {requested:,} {unit} exceeds the capacity of every "
            f"node: the largest, {largest.node.name}, has {total:,}"
        )
    if not is_usable:
        return ""
    emptiest = max(free, key=lambda node: (free[node], node))
    return f"no node has {requested:,} {unit} of {setting} free: {emptiest} has the most, with {max(max_free, 0):,}"


def _smaller(facts: Facts, dimension: _Dimension) -> list[_Sizes]:
    """Return the sizes to try for one resource, from the nodes that lack nothing else, largest first."""
    free = sorted(
        int(verdict.obstacles[0].has)
        for verdict in facts.verdicts
        if verdict.obstacles and [o.kind for o in verdict.obstacles] == [dimension.kind]
    )
    if not free:
        return []
    # The largest size at which the nodes have room for all missing allocations, and then for one each.
    shared = bisect.bisect_left(
        range(1, free[-1] + 1),
        True,
        key=lambda size: sum(room // size for room in free) < facts.missing,
    )
    one_each = free[-min(facts.missing, len(free))]
    sizes = (shared, min(shared, one_each))
    return [{dimension: size} for size in dict.fromkeys(sizes) if size > 0]


def _smaller_together(facts: Facts, rows: Sequence[NodeState]) -> list[_Sizes]:
    """Return the sizes at which all missing allocations fit on the one node that needs the smallest cuts."""

    def cuts(row: NodeState) -> dict[_Dimension, tuple[int, int]]:
        amount, shrunk = facts.ask.amount(row.have), {}
        for dimension in _DIMENSIONS:
            room = getattr(row.have, dimension.field) - getattr(row, dimension.field)
            size, requested = max(0, room) // facts.missing, getattr(amount, dimension.field)
            if size < requested:
                shrunk[dimension] = (size, requested)
        return shrunk

    best = max(map(cuts, rows), key=lambda cut: math.prod(a / b for a, b in cut.values()))
    sizes = {dimension: size for dimension, (size, _) in best.items()}
    return [sizes] if sizes and all(sizes.values()) else []


def _promise(facts: Facts, candidates: Iterable[_Sizes]) -> str:
    """Return a sentence with the first sizes at which the scheduler places the whole group, or ""."""
    if facts.trials is None:
        return ""
    requested = facts.ask.amount(facts.rows[0].have)
    for sizes in candidates:
        if facts.ask.cores and any(dimension.kind == "cpu" for dimension in sizes):
            continue
        fields = {dimension.field: size for dimension, size in sizes.items()}
        if facts.trials.resizing(facts.group, requested, fields) is Placed.ALL:
            limits = " and ".join(f"{d.setting} <= {size:,}" for d, size in sizes.items())
            is_total = len(facts.group.tasks or ()) > 1 and set(fields) != {"disk_mb"}
            return f". It would fit with {limits}{' for all of its tasks together' if is_total else ''}"
    return ""


def in_namespace(name: str) -> str:
    """Return the -namespace flag for a suggested command, or "" for the default namespace."""
    return "" if name == "default" else f" -namespace {shlex.quote(name)}"


def _halted(facts: Facts) -> list[str]:
    if facts.halted == HAS_ITS_SHARE:
        return [
            "wait for the frameworks to respond, or compare the role weights: nomadpy framework role list"
        ]
    if not facts.halted:
        return []
    job = shlex.quote(facts.job.id)
    where = in_namespace(facts.job.namespace)
    return [
        f"find out why its tasks are failing (nomadpy logs{where} -stderr -job {job}), fix the "
        f"cause, and retry immediately: nomadpy job eval{where} -force-reschedule {job}"
    ]


def _quota(facts: Facts) -> list[str]:
    if not facts.over_quota:
        return []
    quota = facts.over_quota[0].partition(":")[0]
    placed = _tried(facts, lambda trials: trials.without_quota(facts.group))
    outlook = "; the group will then be placed automatically" if placed is Placed.ALL else ""
    stop = (
        f"stop unneeded jobs in the namespaces that share quota {quota}, or request "
        f"fewer resources{outlook}"
    )
    return [
        _with_caveat(stop, placed),
        "or raise the limit, if you have permission: check usage with nomadpy quota "
        f"status {quota}, and update the limit with nomadpy quota apply",
    ]


def _exits(facts: Facts) -> list[str]:
    """Suggest waiting if a node will become usable once a stopping allocation exits."""
    if any(verdict.fits for verdict in facts.verdicts):
        return []
    messages = [
        f"{verdict.node_name}: {(verdict.obstacles or [])[0].text}"
        for verdict in facts.verdicts
        if verdict.obstacles and all(obstacle.has == STOPPING for obstacle in verdict.obstacles)
    ]
    if not messages:
        return []
    placed = _tried(facts, lambda trials: trials.waiting(facts.group))
    if placed is Placed.ALL:
        return [f"no action needed; the group will be placed shortly. {_listed(messages)}"]
    return [_with_caveat(f"wait for allocations to exit. {_listed(messages)}", placed)]


def _ports(facts: Facts) -> list[str]:
    in_use = sorted(
        {
            o.text
            for verdict in facts.verdicts
            for o in verdict.obstacles or ()
            if o.kind == "network" and o.text.startswith("port ") and o.has != STOPPING
        }
    )
    if not in_use or any(verdict.fits for verdict in facts.verdicts):
        return []
    text = (
        f"{_listed(in_use)} on every node that could otherwise run the group; "
        "use a dynamic port so that the scheduler can pick a free one"
    )
    return _if_helpful(facts, text, lambda trials: trials.with_dynamic_ports(facts.group))


def _eligibility(facts: Facts) -> list[str]:
    """Suggest restoring eligibility where that is a node's only obstacle."""
    ineligible = [
        verdict
        for verdict in facts.verdicts
        if verdict.obstacles and all(o.kind == "not ready" for o in verdict.obstacles)
    ]
    by_state: dict[str, list[NodeVerdict]] = {}
    for verdict in ineligible:
        by_state.setdefault((verdict.obstacles or [])[0].has, []).append(verdict)
    suggestions: list[str] = []
    for state, verdicts in sorted(by_state.items()):
        names = [verdict.node_name for verdict in verdicts]
        help_ = {
            "not eligible": "; to enable scheduling: nomadpy node eligibility -enable NODE",
            "draining": "; to cancel the drain: nomadpy node drain -disable NODE",
            REBOOTING: "; wait for `nomadpy cluster reboot` to finish",
        }.get(state, "")
        text = f"{_listed(names)} could run the group but {_is_or_are(names)} {state}{help_}"
        node_ids = [verdict.node_id for verdict in verdicts]
        fix = functools.partial(Trials.restoring, group=facts.group, node_ids=node_ids)
        suggestions += _if_helpful(facts, text, fix)
    return suggestions


def _is_or_are(names: Sequence[str]) -> str:
    return "is" if len(names) == 1 else "are"


def _preemption(facts: Facts) -> list[str]:
    if not facts.preemption_would_help:
        return []
    if facts.preemption_allowed:
        return []
    switch = _SWITCH.get(facts.job.type, "")
    text = (
        "preempting lower-priority allocations would free enough capacity, "
        f"but preemption is disabled for {facts.job.type} jobs; to enable "
        f"it: nomadpy operator scheduler set-config {switch}=true"
    )
    return _if_helpful(facts, text, lambda trials: trials.preempting(facts.group))
