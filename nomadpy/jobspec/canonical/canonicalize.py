"""Fill in a job's defaults the way a Nomad server does, so that stored jobs are complete.

Takes a job in wire case (decode.py), where a missing key means "unset", and returns a models.job.Job. Validation is
in validation/job.py.
"""

from collections.abc import Callable
from typing import Any

import msgspec

from nomadpy.jobspec.canonical import defaults
from nomadpy.jobspec.canonical.canonicalize_task import (
    filled,
    ports_and_networks,
    services,
    task,
    without_empty,
)
from nomadpy.jobspec.canonical.defaults import Block
from nomadpy.jobspec.canonical.implicit_constraints import implied_constraints
from nomadpy.models.jobs.job import Job
from nomadpy.runtime.errors import InvalidRequestError


def canonicalize(
    raw: Block,
    *,
    region: str = defaults.REGION,
    namespace: str = "",
    default_priority: int = defaults.PRIORITY,
    previous: Job | None = None,
    new_policy_id: Callable[[], str] | None = None,
) -> Job:
    """Return the complete job for `raw`, without modifying `raw`.

    region: this server's region, used if the job's is unset or "global". namespace: overrides the job's own, as a
    request's ?namespace= does; "" keeps the job's or the default. previous: the stored version, from which scaling
    policies keep their IDs and groups keep their template inputs. new_policy_id: generates an ID for a scaling
    policy that has none (Entropy.uuid); None leaves it "".

    Raises InvalidRequestError (400) if a value has the wrong type.
    """
    job = without_empty(raw)
    job["Name"] = job.get("Name", job.get("ID", ""))
    job["Region"] = _region(str(job.get("Region", "")), region)
    job["Namespace"] = namespace or job.get("Namespace") or defaults.NAMESPACE
    job["Type"] = job.get("Type", "service")
    job["Priority"] = job.get("Priority") or default_priority
    job["NodePool"] = job.get("NodePool") or defaults.NODE_POOL
    if not job.get("Datacenters"):
        job["Datacenters"] = [] if job.get("Multiregion") else ["*"]
    weigh(job)
    if "Periodic" in job:
        job["Periodic"] = _periodic(job["Periodic"])
    if "ParameterizedJob" in job:
        parameterized = without_empty(job["ParameterizedJob"])
        job["ParameterizedJob"] = {
            **parameterized,
            "Payload": parameterized.get("Payload") or "optional",
        }
    if "Multiregion" in job:
        job["Multiregion"] = _multiregion(job["Multiregion"])
    update = _job_update(job)
    shared = {
        "Update": update,
        "Reschedule": job.pop("Reschedule", None),
        "Migrate": job.pop("Migrate", None),
    }
    job["TaskGroups"] = [
        _group(group, job, shared) for group in job.get("TaskGroups") or []
    ] or None
    # Only these two apply to the whole job; the rest is stored on each group.
    job["Update"] = {key: update[key] for key in ("Stagger", "MaxParallel")} if update else {}
    _assign_policy_ids(job, previous, new_policy_id)
    known = {
        group.name: group.inputs_version for group in (previous and previous.task_groups) or ()
    }
    for group in job["TaskGroups"] or ():
        # Only the leader changes this, so that resubmitting a job file replaces nothing.
        group["InputsVersion"] = known.get(group["Name"], 0)
    try:
        complete = msgspec.convert(job, Job, strict=True)
    except msgspec.ValidationError as cause:
        raise InvalidRequestError(f"invalid job: {cause}") from cause
    return implied_constraints(complete)


def weigh(holder: Block) -> None:
    """Set the default weight on the affinities and spreads of a job, group, task or device."""
    for key in ("Affinities", "Spreads"):
        if holder.get(key):
            holder[key] = [{"Weight": 50, **without_empty(item)} for item in holder[key]]


def _region(requested: str, local_region: str) -> str:
    # "global" is every SDK's default, so it means wherever the request arrived.
    return local_region if requested in ("", defaults.REGION) else requested


def _job_update(job: Block) -> Block | None:
    if "Update" in job:
        return filled(defaults.UPDATE, job["Update"])
    return dict(defaults.UPDATE) if job["Type"] in ("service", "system") else None


def _periodic(raw: Block) -> Block:
    periodic = filled(defaults.PERIODIC, raw)
    periodic["TimeZone"] = periodic["TimeZone"] or "UTC"
    periodic["SpecType"] = periodic["SpecType"] or "cron"
    return periodic


def _multiregion(raw: Block) -> Block:
    multiregion = dict(raw)
    multiregion["Strategy"] = {"MaxParallel": 0, "OnFailure": "", **(raw.get("Strategy") or {})}
    multiregion["Regions"] = [{"Count": 1, **region} for region in raw.get("Regions") or []]
    return multiregion


def _group(raw: Block, job: Block, shared: dict[str, Any]) -> Block:
    """Canonicalize a task group, including what it inherits from its job."""
    group = without_empty(raw)
    job_type = str(job["Type"])
    group["Name"] = group.get("Name", "")
    scaling = group.get("Scaling")
    if "Count" not in group:
        group["Count"] = scaling["Min"] if scaling and "Min" in scaling else 1
    if scaling is not None:
        target = {"Namespace": job["Namespace"], "Job": job.get("ID", ""), "Group": group["Name"]}
        group["Scaling"] = scaling_policy(scaling, group["Count"], "horizontal", target)
    group["EphemeralDisk"] = filled(defaults.EPHEMERAL_DISK, group.get("EphemeralDisk", {}))
    group["RestartPolicy"] = filled(
        defaults.restart_policy(job_type), group.get("RestartPolicy", {})
    )
    _inherit_update(group, shared["Update"])
    _inherit_reschedule(group, shared["Reschedule"], job_type)
    _inherit_migrate(group, shared["Migrate"], job_type)
    if "Disconnect" in group:
        group["Disconnect"] = _disconnect(group)
    if "Consul" in group:
        group["Consul"] = defaults.consul(group["Consul"])
    weigh(group)
    if "Volumes" in group:
        group["Volumes"] = {
            name: {**without_empty(volume), "Name": volume.get("Name") or name}
            for name, volume in group["Volumes"].items()
        }
    if "Networks" in group:
        group["Networks"] = ports_and_networks(group["Networks"])
    if "Services" in group:
        group["Services"] = services(group["Services"], job, group, None)
    group["Tasks"] = [
        task(raw_task, job, group) for raw_task in group.get("Tasks") or _gateway_tasks(group)
    ] or None
    for task_block in group["Tasks"] or []:
        weigh(task_block)
        _task_scaling(task_block, job, group)
    return group


def _gateway_tasks(group: Block) -> list[Block]:
    """The task of a group that has only a gateway. Nomad adds Envoy; here an idle task holds the network and the identity."""
    return [
        {
            "Name": f"connect-ingress-{service['Name']}",
            "Kind": f"connect-ingress:{service['Name']}",
            "Driver": "exec",
            "Config": {"command": "/bin/sleep", "args": ["2147483647"]},
            "Resources": {"CPU": 10, "MemoryMB": 32},
            "LogConfig": {"MaxFiles": 1, "MaxFileSizeMB": 1},
        }
        for service in group.get("Services") or ()
        if (service.get("Connect") or {}).get("Gateway") is not None
    ][:1]


def _disconnect(group: Block) -> Block:
    """Canonicalize the disconnect block. The legacy PreventRescheduleOnLost sets the default for Replace."""
    strategy = filled(defaults.DISCONNECT, group["Disconnect"])
    strategy["Reconcile"] = strategy["Reconcile"] or defaults.DISCONNECT["Reconcile"]
    if group.get("PreventRescheduleOnLost") and "Replace" not in group["Disconnect"]:
        del strategy["Replace"]
    return strategy


def _inherit_update(group: Block, from_job: Block | None) -> None:
    if "Update" in group:
        group["Update"] = filled(from_job or defaults.UPDATE, group["Update"])
    elif from_job is not None and any(from_job.values()):
        # A stored batch job that is read back has an all-zero block, which means "unset".
        group["Update"] = dict(from_job)


def _inherit_reschedule(group: Block, from_job: Block | None, job_type: str) -> None:
    is_explicit = from_job is not None or "ReschedulePolicy" in group
    if is_explicit or job_type not in ("system", "sysbatch"):
        base = filled(defaults.reschedule_policy(job_type), from_job or {})
        group["ReschedulePolicy"] = filled(base, group.get("ReschedulePolicy", {}))


def _inherit_migrate(group: Block, from_job: Block | None, job_type: str) -> None:
    if from_job is not None or "Migrate" in group or job_type == "service":
        base = filled(defaults.MIGRATE, from_job or {})
        group["Migrate"] = filled(base, group.get("Migrate", {}))


def scaling_policy(raw: Block, count: int, kind: str, target: dict[str, str]) -> Block:
    """Canonicalize a scaling policy. A missing maximum becomes -1, which validation rejects."""
    policy = {"Enabled": True, "Min": count, "Max": -1, "ID": "", **raw}
    policy["Type"] = raw.get("Type") or kind
    policy["Target"] = {**target, **(raw.get("Target") or {})}
    return policy


def _task_scaling(task_block: Block, job: Block, group: Block) -> None:
    if "ScalingPolicies" in task_block:
        target = {
            "Namespace": job["Namespace"],
            "Job": job.get("ID", ""),
            "Group": group["Name"],
            "Task": task_block["Name"],
        }
        task_block["ScalingPolicies"] = [
            scaling_policy(policy, 0, "", target) for policy in task_block["ScalingPolicies"]
        ]


def _assign_policy_ids(job: Block, previous: Job | None, new_id: Callable[[], str] | None) -> None:
    """Reuse each target's previous scaling policy ID, or generate a new one."""
    known: dict[tuple[str, str, str], str] = {}
    for old_group in (previous.task_groups if previous else None) or []:
        if old_group.scaling:
            known[old_group.name, "", old_group.scaling.type] = old_group.scaling.id
        for old_task in old_group.tasks or []:
            for old in old_task.scaling_policies or []:
                known[old_group.name, old_task.name, old.type] = old.id
    for group in job["TaskGroups"] or []:
        owned = [("", policy) for policy in [group.get("Scaling")] if policy]
        for task_block in group["Tasks"] or []:
            owned += [
                (task_block["Name"], policy) for policy in task_block.get("ScalingPolicies") or []
            ]
        for task_name, policy in owned:
            key = (group["Name"], task_name, policy["Type"])
            policy["ID"] = policy["ID"] or known.get(key, "") or (new_id() if new_id else "")
