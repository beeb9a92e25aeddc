"""Suggest how to get a group placed, in terms that require no knowledge of scheduler internals."""

from __future__ import annotations

import difflib
import shlex
from collections.abc import Iterable, Sequence

import msgspec

from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.nodes.node import ALL_POOL, Node
from nomadpy.models.scheduling.explanation import NodeVerdict
from nomadpy.models.statuses import REBOOTING
from nomadpy.scheduler.operators import holds
from nomadpy.scheduler.placement.feasibility import Requirements, has_driver, resolve
from nomadpy.scheduler.placement.node_table import NodeRow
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


class Facts(msgspec.Struct, frozen=True):
    """The inputs to the suggestions.

    held: messages about sticky volumes that pin the group to a node. halted: why nothing is being placed even
    though nodes may have capacity, or "". over_quota: the namespace quota limits that one more allocation would
    exceed, each prefixed with the quota name.
    """

    job: Job
    group: TaskGroup
    wanted: Requirements
    nodes: Sequence[Node]
    rows: Sequence[NodeRow]
    verdicts: Sequence[NodeVerdict]
    ask: GroupAsk
    preemption_would_help: bool
    preemption_allowed: bool
    held: Sequence[str] = ()
    halted: str = ""
    over_quota: Sequence[str] = ()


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


def distinct_text(problem: str, node: str) -> str:
    """Describe a node that the job's other allocations rule out."""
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
    return [
        f'no node is in node pool "{pool}"; available: {_listed(available)}.{near(pool, available)}'
    ]


def _datacenters(facts: Facts) -> list[str]:
    blocked = [v for v in facts.verdicts if any(o.kind == "datacenter" for o in v.obstacles or ())]
    if len(blocked) < len(facts.verdicts):
        return []
    requested = facts.job.datacenters or []
    available = sorted({node.datacenter for node in facts.nodes})
    hint = near(requested[0], available) if requested else ""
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
            hint = near(driver, healthy_drivers)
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
            hint = near(name, _targets(facts.nodes))
            suggestions.append(
                f"no node has {constraint.l_target}, which is used in constraint {expression}.{hint}"
            )
            continue
        available = _listed(
            f'"{value}" ({number} {"node" if number == 1 else "nodes"})'
            for value, number in sorted(values.items(), key=lambda pair: (-pair[1], pair[0]))
        )
        hint = near(constraint.r_target, values) if operator in ("=", "==", "is") else ""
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
        f'no node has host volume "{source}"; available: {listing or "none"}.{near(source, sorted(available))}'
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
        if all(o.kind in ("cpu", "memory", "disk", "network") for o in verdict.obstacles or ())
    }
    rows = [row for row in facts.rows if row.node.id in usable] or list(facts.rows)
    if not rows or any(verdict.fits for verdict in facts.verdicts):
        return []
    suggestions: list[str] = []
    for name, setting, unit in (
        ("cpu", "cpu", "MHz"),
        ("memory_mb", "memory", "MiB"),
        ("disk_mb", "ephemeral_disk size", "MiB"),
    ):
        free = {row.node.name: getattr(row.have, name) - getattr(row, name) for row in rows}
        requested = min(getattr(facts.ask.amount(row.have), name) for row in rows)
        max_free = max(free.values())
        if requested <= max_free:
            continue
        largest = max(rows, key=lambda row: getattr(row.have, name))
        total = getattr(largest.have, name)
        if requested > total:
            text = (
                f"{setting} {requested:,} {unit} exceeds the capacity of every "
                f"node: the largest, {largest.node.name}, has {total:,}"
            )
        elif not usable:
            # Something else rules out every node, so free capacity is irrelevant.
            continue
        else:
            emptiest = max(free, key=lambda node: (free[node], node))
            text = f"no node has {requested:,} {unit} of {setting} free: {emptiest} has the most, with {max(max_free, 0):,}"
        suggestions.append(
            f"{text}. It would fit with {setting} <= {max(max_free, 0):,}" if max_free > 0 else text
        )
    if (
        not suggestions
        and usable
        and all(
            any(o.kind in ("cpu", "memory", "disk") for o in v.obstacles or ())
            for v in facts.verdicts
            if v.node_id in usable
        )
    ):
        suggestions.append(
            "no single node has enough of every resource; add a node or request less (see the closest nodes)"
        )
    return suggestions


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
    return [
        f"stop unneeded jobs in the namespaces that share quota {quota}, or request "
        "fewer resources; the group will then be placed automatically",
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
    return (
        [f"no action needed; the group will be placed shortly. {_listed(messages)}"]
        if messages
        else []
    )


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
    return [
        f"{_listed(in_use)} on every node that could otherwise run the group; "
        "use a dynamic port so that the scheduler can pick a free one"
    ]


def _eligibility(facts: Facts) -> list[str]:
    """Suggest restoring eligibility where that is a node's only obstacle."""
    ineligible = [
        verdict
        for verdict in facts.verdicts
        if verdict.obstacles and all(o.kind == "not ready" for o in verdict.obstacles)
    ]
    by_state: dict[str, list[str]] = {}
    for verdict in ineligible:
        by_state.setdefault((verdict.obstacles or [])[0].has, []).append(verdict.node_name)
    suggestions: list[str] = []
    for state, names in sorted(by_state.items()):
        help_ = {
            "not eligible": "; to enable scheduling: nomadpy node eligibility -enable NODE",
            "draining": "; to cancel the drain: nomadpy node drain -disable NODE",
            REBOOTING: "; wait for `nomadpy cluster reboot` to finish",
        }.get(state, "")
        suggestions.append(
            f"{_listed(names)} could run the group but {_is_or_are(names)} {state}{help_}"
        )
    return suggestions


def _is_or_are(names: Sequence[str]) -> str:
    return "is" if len(names) == 1 else "are"


def _preemption(facts: Facts) -> list[str]:
    if not facts.preemption_would_help:
        return []
    if facts.preemption_allowed:
        return []
    switch = _SWITCH.get(facts.job.type, "")
    return [
        "preempting lower-priority allocations would free enough capacity, "
        f"but preemption is disabled for {facts.job.type} jobs; to enable "
        f"it: nomadpy operator scheduler set-config {switch}=true"
    ]
