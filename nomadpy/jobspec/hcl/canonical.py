"""Apply the same defaults as Nomad's client library, as `/v1/jobs/parse` does with `Canonicalize`.

The servers apply more defaults when the job is registered (nomadpy/jobspec/canonical/canonicalize.py).
"""

import copy
from collections.abc import Iterable
from typing import Any

from nomadpy.jobspec.canonical import defaults
from nomadpy.runtime.units import SECOND

_Block = dict[str, Any]

_JOB: _Block = {
    "ParentID": "",
    "Priority": defaults.PRIORITY,
    "Region": defaults.REGION,
    "Namespace": defaults.NAMESPACE,
    "Type": "service",
    "NodePool": "",
    "AllAtOnce": False,
    "Stop": False,
    "Stable": False,
    "Version": 0,
    "CreateIndex": 0,
    "ModifyIndex": 0,
    "JobModifyIndex": 0,
    "ConsulNamespace": "",
    "VaultNamespace": "",
    "NomadTokenID": "",
    "Status": "",
    "StatusDescription": "",
}
_ARTIFACT: _Block = {"GetterMode": "any", "GetterInsecure": False, "GetterSource": ""}


def canonical(parsed: _Block) -> _Block:
    """Apply defaults to the result of parse_job(), without modifying it."""
    job = copy.deepcopy(parsed)
    _fill(job, _JOB)
    kind = job["Type"]
    if job["Periodic"]:
        _fill(job["Periodic"], defaults.PERIODIC)
    if job["Update"]:
        _fill(job["Update"], defaults.UPDATE)
    elif kind in ("service", "system"):
        job["Update"] = dict(defaults.UPDATE)
    if job["Multiregion"]:
        _multiregion(job["Multiregion"])
    _default_weights(job)
    for group in job["TaskGroups"] or []:
        _group(group, job, kind)
    return job


def _fill(block: _Block | None, values: _Block) -> None:
    """Fill in null fields."""
    if block is not None:
        for name, value in values.items():
            if block.get(name) is None:
                block[name] = copy.copy(value)


def _children(block: _Block, name: str) -> Iterable[_Block]:
    return block[name] or ()


def _default_weights(holder: _Block) -> None:
    for name in ("Affinities", "Spreads"):
        for item in holder.get(name) or []:
            _fill(item, {"Weight": 50})


def _multiregion(block: _Block) -> None:
    if block["Strategy"] is None:
        block["Strategy"] = {"MaxParallel": None, "OnFailure": None}
    _fill(block["Strategy"], {"MaxParallel": 0, "OnFailure": ""})
    if block["Regions"] is None:
        block["Regions"] = []
    for region in block["Regions"]:
        _fill(region, {"Count": 1, "Datacenters": [], "Meta": {}})


def _group(group: _Block, job: _Block, kind: str) -> None:
    if group["Scaling"]:
        if group["Count"] is None:
            group["Count"] = group["Scaling"]["Min"]
        _fill(group, {"Count": 1})
        _fill(group["Scaling"], {"Min": group["Count"], "Enabled": True})
    _fill(group, {"Count": 1})
    _fill(group, {"EphemeralDisk": {}})
    _fill(group["EphemeralDisk"], defaults.EPHEMERAL_DISK)
    group["Consul"] = group["Consul"] and defaults.consul(group["Consul"])
    _fill(group["Disconnect"], defaults.DISCONNECT)
    if job["Update"] or group["Update"]:
        _merge(group, "Update", job["Update"], defaults.UPDATE)
    if kind in ("service", "batch") or group["ReschedulePolicy"] or job["Reschedule"]:
        _merge(group, "ReschedulePolicy", job["Reschedule"], defaults.reschedule_policy(kind))
    if kind == "service" or group["Migrate"] or job["Migrate"]:
        _merge(group, "Migrate", job["Migrate"], defaults.MIGRATE)
    _merge(group, "RestartPolicy", None, defaults.restart_policy(kind))
    _default_weights(group)
    for task in _children(group, "Tasks"):
        _task(task, group, job)
    for service in _children(group, "Services"):
        _service(service, f"{job['Name']}-{group['Name']}")


def _merge(group: _Block, name: str, from_job: _Block | None, base: _Block) -> None:
    """Merge the group's block, the job's block and the defaults, in that order of precedence."""
    if group[name] is None:
        group[name] = dict.fromkeys(base)
    _fill(group[name], from_job or {})
    _fill(group[name], base)


def _task(task: _Block, group: _Block, job: _Block) -> None:
    _fill(task, {"Resources": {}, "KillTimeout": 5 * SECOND, "LogConfig": {}, "RestartPolicy": {}})
    _resources(task["Resources"])
    _log_config(task["LogConfig"])
    _fill(task["RestartPolicy"], group["RestartPolicy"])
    if task["Vault"]:
        _fill(task["Vault"], defaults.VAULT | {"ChangeSignal": "SIGHUP"})
        task["Vault"]["Cluster"] = task["Vault"]["Cluster"] or "default"
    task["Consul"] = task["Consul"] and defaults.consul(task["Consul"])
    if plugin := task.get("CSIPluginConfig"):
        plugin |= {name: plugin[name] or value for name, value in defaults.CSI_PLUGIN.items()}
    _default_weights(task)
    for artifact in _children(task, "Artifacts"):
        _fill(artifact, _ARTIFACT)
        _fill(artifact, {"RelativeDest": "local/"})
    for template in _children(task, "Templates"):
        if template["ChangeMode"] == "signal":
            _fill(template, {"ChangeSignal": "SIGHUP"})
        _fill(template, defaults.TEMPLATE)
        template["ChangeSignal"] = template["ChangeSignal"].upper()
        _fill(template["ChangeScript"], defaults.CHANGE_SCRIPT)
    for mount in _children(task, "VolumeMounts"):
        _fill(mount, defaults.VOLUME_MOUNT)
    for service in _children(task, "Services"):
        _service(service, f"{job['Name']}-{group['Name']}-{task['Name']}")


def _resources(resources: _Block) -> None:
    _fill(resources, dict.fromkeys(_RESOURCES))
    _fill(resources, {"Cores": 0, "MemoryMB": 300})
    _fill(resources, {"CPU": 0 if resources["Cores"] else 100})
    for device in _children(resources, "Devices"):
        _fill(device, {"Count": 1})
        _default_weights(device)
    if resources["NUMA"]:
        resources["NUMA"]["Affinity"] = resources["NUMA"]["Affinity"] or "none"


_RESOURCES = (
    "CPU",
    "Cores",
    "MemoryMB",
    "MemoryMaxMB",
    "DiskMB",
    "Networks",
    "Devices",
    "NUMA",
    "SecretsMB",
    "IOPS",
)


def _log_config(block: _Block) -> None:
    _fill(block, {"Enabled": None})
    _fill(block, defaults.LOG_CONFIG)


def _service(service: _Block, name: str) -> None:
    for field, value in (
        ("Name", name),
        ("AddressMode", "auto"),
        ("OnUpdate", "require_healthy"),
        ("Provider", defaults.service_provider(service)),
        ("Cluster", "default"),
    ):
        service[field] = service[field] or value
    service["Weights"] = service["Weights"] and defaults.service_weights(service["Weights"])
    for check in _children(service, "Checks"):
        check["OnUpdate"] = check["OnUpdate"] or service["OnUpdate"]
        if check["CheckRestart"] or service["CheckRestart"]:
            check["CheckRestart"] = defaults.check_restart(
                service["CheckRestart"], check["CheckRestart"]
            )
    if service["Connect"]:
        _connect(service["Connect"])


def _connect(connect: _Block) -> None:
    sidecar = connect["SidecarTask"]
    if sidecar:
        _fill(
            sidecar,
            {"Resources": {}, "LogConfig": {}, "KillTimeout": 5 * SECOND, "ShutdownDelay": 0},
        )
        _resources(sidecar["Resources"])
        _log_config(sidecar["LogConfig"])
    service = connect["SidecarService"]
    if service and service["Proxy"] and (transparent := service["Proxy"]["TransparentProxy"]):
        # Empty lists are treated as unset.
        transparent |= dict.fromkeys(name for name, value in transparent.items() if value == [])
    gateway = connect["Gateway"]
    if not gateway:
        return
    _fill(gateway["Proxy"], defaults.GATEWAY_PROXY)
    for listener in (gateway["Ingress"] or {}).get("Listeners") or []:
        listener["Protocol"] = listener["Protocol"] or "tcp"
