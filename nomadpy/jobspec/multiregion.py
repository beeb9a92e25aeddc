"""The multiregion block: validation, each region's copy of a job, and failover counts. Pure."""

from collections.abc import Sequence
from typing import Any

import msgspec

from nomadpy.hcl.durations import go_quote
from nomadpy.models.jobs.job import Job, Multiregion, RegionRollout, TakenOver, TaskGroup

MAX_REGIONS = 32
MIN_FAILOVER_NS = 10_000_000_000
ON_FAILURE = ("", "fail_all", "fail_local")

Block = dict[str, Any]


def multiregion_errors(block: Multiregion, job_type: str) -> list[str]:
    """Return the block's validation errors."""
    names, problems = block.names, []
    if not 1 <= len(names) <= MAX_REGIONS:
        return [f"multiregion requires 1 to {MAX_REGIONS} region blocks; got {len(names)}"]
    for position, region in enumerate(block.regions or ()):
        if region.name in names[:position]:
            problems.append(f"multiregion lists region {go_quote(region.name)} twice")
        if (region.count or 0) < 0:
            problems.append(f"count for region {go_quote(region.name)} must not be negative")
    if block.strategy is not None:
        if (block.strategy.max_parallel or 0) < 0:
            problems.append(
                "multiregion max_parallel must not be negative; use 0 to deploy to all regions in parallel"
            )
        if (on_failure := block.strategy.on_failure or "") not in ON_FAILURE:
            problems.append(
                f'on_failure must be "fail_all", "fail_local", or unset; got {go_quote(on_failure)}'
            )
    if block.failover is not None:
        if job_type != "service":
            problems.append("failover is supported only for service jobs; remove the block")
        if block.failover.after < MIN_FAILOVER_NS:
            problems.append(
                "failover `after` must be at least 10s because a leader election can take several seconds"
            )
    counts = [*(block.rollout.counts.values() if block.rollout else ())]
    counts += block.taken_over.own.values() if block.taken_over else ()
    if any(count < 0 for count in counts):
        problems.append("Rollout or TakenOver has a negative count; submit the job file instead")
    return problems


def file_counts(raw: Block) -> dict[str, int]:
    """Return each group's submitted count. 0 means the region's count."""
    return {str(group.get("Name", "")): _file_count(group) for group in raw.get("TaskGroups") or ()}


def count_warnings(raw: Block) -> list[str]:
    """Warn about regions whose count no group uses. API clients default a missing count to 1."""
    if 0 in file_counts(raw).values():
        return []
    return [
        f"count for region {go_quote(region['Name'])} has no effect "
        "because it applies only to groups with count = 0"
        for region in raw["Multiregion"]["Regions"]
        if region.get("Count", 1) != 1
    ]


def _file_count(group: Block) -> int:
    return int(group.get("Count", (group.get("Scaling") or {}).get("Min", 1)))


def regional_copy(raw: Block, name: str, rollout: RegionRollout | None = None) -> Block:
    """Return a submitted job with the values of one of its regions."""
    block = {**raw["Multiregion"], "Rollout": msgspec.to_builtins(rollout), "TakenOver": None}
    region = next(candidate for candidate in block["Regions"] if candidate.get("Name") == name)
    groups = [
        group if _file_count(group) else {**group, "Count": region.get("Count", 1)}
        for group in raw.get("TaskGroups") or ()
    ]
    copy = {**raw, "Region": name, "Multiregion": block, "TaskGroups": groups}
    copy["Datacenters"] = region.get("Datacenters") or raw.get("Datacenters") or ["*"]
    if region.get("NodePool"):
        copy["NodePool"] = region["NodePool"]
    if region.get("Meta"):
        copy["Meta"] = {**(raw.get("Meta") or {}), **region["Meta"]}
    return copy


def is_coordinated(job: Job) -> bool:
    """Return whether this version was registered in all regions.

    Versions from scaling, reverts, and failover are local.
    """
    rollout = job.multiregion.rollout if job.multiregion else None
    return rollout is not None and rollout.version == job.version and job.type == "service"


def given_back(job: Job) -> Job:
    """Return the job without its failover counts. A group that has been scaled since then keeps its count."""
    block = job.multiregion
    if block is None or block.taken_over is None:
        return job
    base_counts, added = block.taken_over.own, block.taken_over.added
    groups = [
        msgspec.structs.replace(group, count=base_counts[group.name])
        if group.name in base_counts
        and group.count == base_counts[group.name] + added.get(group.name, 0)
        else group
        for group in job.task_groups or ()
    ]
    block = msgspec.structs.replace(block, taken_over=None)
    return msgspec.structs.replace(job, task_groups=groups, multiregion=block)


def taking_over(job: Job, lost: Sequence[str], takers: Sequence[str]) -> Job:
    """Return the job with its region's share of the counts of the `lost` regions.

    takers: the regions that divide these counts, the job's own among them; the first ones get the remainder.
    """
    takeover = job.multiregion.taken_over if job.multiregion else None
    if takeover is not None and (takeover.regions, takeover.takers) == (list(lost), list(takers)):
        return job
    job = given_back(job)
    block = job.multiregion
    if not lost or block is None or block.rollout is None:
        return job
    base_counts, added, groups = {}, {}, []
    for group in job.task_groups or ():
        fixed = block.rollout.counts.get(group.name, 0)
        total = sum(
            fixed or region.count or 0 for region in block.regions or () if region.name in lost
        )
        share = len(range(takers.index(job.region), total, len(takers)))
        base_counts[group.name], added[group.name] = group.count, _allowed(group, share)
        groups.append(msgspec.structs.replace(group, count=group.count + added[group.name]))
    takeover = TakenOver(regions=list(lost), takers=list(takers), own=base_counts, added=added)
    block = msgspec.structs.replace(block, taken_over=takeover)
    return msgspec.structs.replace(job, task_groups=groups, multiregion=block)


def _allowed(group: TaskGroup, share: int) -> int:
    scaling = group.scaling
    if scaling is None:
        return share
    if scaling.enabled and scaling.policy:
        # The autoscaler follows the load, and would undo the change.
        return 0
    return share if scaling.max is None else max(0, min(share, scaling.max - group.count))
