"""Fill in defaults for tasks and their blocks, services, and networks.

Values are in wire case, as in canonicalize.py.
"""

import posixpath
import re
from typing import Any

from nomadpy.jobspec.canonical import defaults
from nomadpy.jobspec.canonical.defaults import Block

_INTERPOLATED = re.compile(r"\$\{(JOB|TASKGROUP|GROUP|TASK|BASE)\}")


def without_empty(raw: Block) -> Block:
    """Return a copy without nulls, empty lists, or empty maps. Nomad's server treats empty and nil the same."""
    return {
        key: value
        for key, value in raw.items()
        if value is not None and value != [] and (value != {} or key in _PRESENT)
    }


# Blocks whose presence matters even when they are empty.
_PRESENT = frozenset(
    "Scaling EphemeralDisk RestartPolicy Update ReschedulePolicy Reschedule Migrate Disconnect Consul Periodic ParameterizedJob "
    "Multiregion Resources LogConfig Vault DispatchPayload CSIPluginConfig Identity Lifecycle Schedule SidecarService Proxy "
    "Gateway Ingress Terminating Mesh Connect NUMA DNS CNI Wait ChangeScript CheckRestart NetworkPolicy".split()
)


def filled(base: Block, over: Block | None) -> Block:
    """Return `base` with `over` applied on top. Neither is modified."""
    if not over:
        return dict(base)
    return {**base, **{key: value for key, value in over.items() if value is not None}}


def task(raw: Block, job: Block, group: Block) -> Block:
    """Canonicalize a task. The group's restart policy must already be canonical."""
    task_block = without_empty(raw)
    task_block["Name"] = task_block.get("Name", "")
    task_block["Resources"] = resources(task_block.get("Resources", {}))
    task_block["KillTimeout"] = task_block.get("KillTimeout") or 5 * 10**9
    task_block["LogConfig"] = log_config(task_block.get("LogConfig", {}))
    task_block["RestartPolicy"] = filled(
        group["RestartPolicy"], task_block.get("RestartPolicy", {})
    )
    lifecycle = task_block.get("Lifecycle")
    if lifecycle is not None and not lifecycle.get("Hook") and not lifecycle.get("Sidecar"):
        del task_block["Lifecycle"]
    if "Artifacts" in task_block:
        task_block["Artifacts"] = [_artifact(artifact) for artifact in task_block["Artifacts"]]
    if "Templates" in task_block:
        task_block["Templates"] = [_template(template) for template in task_block["Templates"]]
    if "Vault" in task_block:
        task_block["Vault"] = _vault(task_block["Vault"])
    if "Consul" in task_block:
        task_block["Consul"] = defaults.consul(task_block["Consul"])
    if "VolumeMounts" in task_block:
        task_block["VolumeMounts"] = [
            filled(defaults.VOLUME_MOUNT, mount) for mount in task_block["VolumeMounts"]
        ]
    if "CSIPluginConfig" in task_block:
        # Go clients send "" and 0 for unset fields.
        explicit = {key: value for key, value in task_block["CSIPluginConfig"].items() if value}
        explicit.pop("Ignored", None)
        task_block["CSIPluginConfig"] = filled(defaults.CSI_PLUGIN, explicit)
    if "Services" in task_block:
        task_block["Services"] = services(task_block["Services"], job, group, task_block)
    _identities(task_block)
    return task_block


def resources(raw: Block) -> Block:
    """Canonicalize requested resources. Tasks with reserved cores get no default CPU."""
    requested = without_empty(raw)
    # Old clients send a disk size with each task. Only the group's ephemeral disk has an effect.
    requested.pop("DiskMB", None)
    if not requested.get("Cores"):
        requested.setdefault("CPU", 100)
    requested.setdefault("MemoryMB", 300)
    if "Networks" in requested:
        requested["Networks"] = ports_and_networks(requested["Networks"])
    if "Devices" in requested:
        requested["Devices"] = [{"Count": 1, **device} for device in requested["Devices"]]
        for device in requested["Devices"]:
            if device.get("Affinities"):
                device["Affinities"] = [
                    {"Weight": 50, **affinity} for affinity in device["Affinities"]
                ]
    if "NUMA" in requested:
        requested["NUMA"] = {
            **requested["NUMA"],
            "Affinity": requested["NUMA"].get("Affinity") or "none",
        }
    return requested


def log_config(raw: Block) -> Block:
    """Canonicalize log rotation. `Enabled` is the legacy inverse of `Disabled`."""
    explicit = dict(raw)
    enabled = explicit.pop("Enabled", None)
    if enabled is not None and "Disabled" not in explicit:
        explicit["Disabled"] = not enabled
    return filled(defaults.LOG_CONFIG, explicit)


def ports_and_networks(raw: list[Block]) -> list[Block]:
    """Canonicalize networks, setting each port's host network."""
    networks = []
    for entry in raw:
        network = without_empty(entry)
        for key in ("ReservedPorts", "DynamicPorts"):
            if key in network:
                network[key] = [
                    {**port, "HostNetwork": port.get("HostNetwork") or "default"}
                    for port in network[key]
                ]
        networks.append(network)
    return networks


def services(raw: list[Block], job: Block, group: Block, one: Block | None) -> list[Block]:
    """Canonicalize the services and checks of a group, or of one of its tasks."""
    return [_service(service, job, group, one) for service in raw]


def _service(raw: Block, job: Block, group: Block, task_block: Block | None) -> Block:
    service = without_empty(raw)
    parts = {"JOB": str(job["Name"]), "TASKGROUP": str(group["Name"]), "GROUP": str(group["Name"])}
    group_name = f"{parts['JOB']}-{parts['TASKGROUP']}"
    parts["TASK"] = "group" if task_block is None else str(task_block["Name"])
    parts["BASE"] = f"{group_name}-{parts['TASK']}"
    name = service.get("Name") or (group_name if task_block is None else parts["BASE"])
    service["Name"] = _INTERPOLATED.sub(lambda match: parts[match[1]], str(name))
    service["AddressMode"] = service.get("AddressMode") or "auto"
    service["OnUpdate"] = service.get("OnUpdate") or "require_healthy"
    service["Provider"] = service.get("Provider") or defaults.service_provider(service)
    service["Cluster"] = service.get("Cluster") or "default"
    service["Namespace"] = job["Namespace"] if service["Provider"] == "nomad" else ""
    if "Weights" in service:
        service["Weights"] = defaults.service_weights(service["Weights"])
    # The service's check_restart settings are stored only on each check.
    inherited = service.pop("CheckRestart", None)
    if "Checks" in service:
        service["Checks"] = [_check(check, service, inherited) for check in service["Checks"]]
    if "Connect" in service:
        service["Connect"] = _connect(service["Connect"])
    return service


def _check(raw: Block, service: Block, inherited: Block | None) -> Block:
    check = without_empty(raw)
    if not check.get("Name"):
        check["Name"] = f'service: "{service["Name"]}" check'
    check["OnUpdate"] = check.get("OnUpdate") or service["OnUpdate"]
    for key in check.keys() & {"InitialStatus", "Type", "Protocol"}:
        if "${" not in str(check[key]):
            check[key] = str(check[key]).lower()
    restart = check.get("CheckRestart")
    if restart is not None or inherited is not None:
        check["CheckRestart"] = defaults.check_restart(inherited, restart)
    return check


def _connect(raw: Block) -> Block:
    connect = dict(raw)
    sidecar = connect.get("SidecarTask")
    if sidecar is not None:
        connect["SidecarTask"] = {
            **sidecar,
            "Resources": resources(sidecar.get("Resources") or {}),
            "LogConfig": log_config(sidecar.get("LogConfig") or {}),
            "KillTimeout": sidecar.get("KillTimeout") or 5 * 10**9,
            "ShutdownDelay": sidecar.get("ShutdownDelay") or 0,
        }
    gateway = connect.get("Gateway")
    if gateway is not None:
        connect["Gateway"] = {
            **gateway,
            "Proxy": filled(defaults.GATEWAY_PROXY, gateway.get("Proxy")),
        }
    return connect


def _artifact(raw: Block) -> Block:
    artifact = without_empty(raw)
    source = str(artifact.get("GetterSource", ""))
    artifact["GetterSource"] = source
    mode = artifact["GetterMode"] = artifact.get("GetterMode") or "any"
    artifact.setdefault("GetterInsecure", False)
    if not artifact.get("RelativeDest"):
        file_name = posixpath.basename(source.split("?")[0])
        artifact["RelativeDest"] = f"local/{file_name}" if mode == "file" else "local/"
    return artifact


def _template(raw: Block) -> Block:
    template = filled(defaults.TEMPLATE, raw)
    if template["ChangeMode"] == "signal" and raw.get("ChangeSignal") is None:
        template["ChangeSignal"] = "SIGHUP"
    template["ChangeSignal"] = str(template["ChangeSignal"]).upper()
    script = template.get("ChangeScript")
    if script is not None:
        template["ChangeScript"] = filled(defaults.CHANGE_SCRIPT, script)
    return template


def _vault(raw: Block) -> Block:
    vault: dict[str, Any] = filled(defaults.VAULT, without_empty(raw))
    vault["ChangeMode"] = vault["ChangeMode"] or "restart"
    vault["ChangeSignal"] = str(vault.get("ChangeSignal", "SIGHUP")).upper()
    return vault


def _identities(task_block: Block) -> None:
    """Separate the default identity, whose only audience is Nomad, from the named ones."""
    named = []
    default = task_block.get("Identity")
    for identity in task_block.pop("Identities", []):
        if identity.get("Name") in (None, "", "default") and default is None:
            default = identity
        else:
            named.append(
                {**identity, "ChangeSignal": str(identity.get("ChangeSignal", "")).upper()}
            )
    default = without_empty(default or {})
    default["Name"] = default.get("Name") or "default"
    if default["Name"] == "default":
        default["Audience"] = [defaults.IDENTITY_AUDIENCE]
    default["ChangeSignal"] = str(default.get("ChangeSignal", "")).upper()
    task_block["Identity"] = default
    if named:
        task_block["Identities"] = named
