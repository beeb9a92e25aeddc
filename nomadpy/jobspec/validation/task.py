"""Validate tasks and the blocks inside them."""

import posixpath

from nomadpy.hcl.durations import format_duration, go_quote
from nomadpy.jobspec.validation.error_list import format_errors, nested
from nomadpy.jobspec.validation.placement import affinity_errors, constraint_errors
from nomadpy.jobspec.validation.service import task_service_errors
from nomadpy.models.allocations.reserved_directories import AGENT_FOLDERS
from nomadpy.models.csi.plugin import PLUGIN_TYPES
from nomadpy.models.jobs.job import TaskGroup
from nomadpy.models.jobs.resizing import IN_PLACE, REPLACE
from nomadpy.models.jobs.resources import Resources
from nomadpy.models.jobs.task import Task
from nomadpy.models.jobs.task_blocks import (
    LogConfig,
    TaskArtifact,
    Template,
    Vault,
    WorkloadIdentity,
)

MIN_CPU_MHZ = 1
MIN_MEMORY_MB = 10
MAX_NAME_BYTES = 240
"""Log file names start with the task name, and the file system limits them to 255 bytes."""
HOOKS = ("prestart", "poststart", "poststop")
PROPAGATION = ("private", "host-to-task", "bidirectional")
IDENTITY_CHANGE_MODES = ("", "noop", "restart", "signal")


def task_errors(task: Task, group: TaskGroup, job_type: str) -> list[str]:
    """Return a task's validation errors."""
    problems = _shape(task)
    if task.resources is None:
        problems.append("Missing task resources")
    else:
        resource_errors = _resource_errors(task.resources)
        if resource_errors:
            problems.append(format_errors(resource_errors))
    disk_mb = group.ephemeral_disk.size_mb if group.ephemeral_disk else 0
    if task.log_config is None:
        problems.append("Missing Log Config")
    else:
        log_errors = _log_errors(task.log_config, disk_mb)
        if log_errors:
            problems.append(format_errors(log_errors))
    problems += _placement(task, job_type)
    service_errors = task_service_errors(task, group)
    if service_errors:
        problems.append(format_errors(service_errors))
    problems += _blocks(task)
    problems += _identity_errors(task)
    problems += _csi_plugin_errors(task)
    return problems


def _csi_plugin_errors(task: Task) -> list[str]:
    plugin = task.csi_plugin_config
    if plugin is None:
        return []
    problems: list[str] = []
    if not 1 <= len(plugin.id) <= 128 or not plugin.id.isprintable():
        problems.append("csi_plugin must have an id of 1 to 128 printable characters")
    if plugin.type not in PLUGIN_TYPES:
        problems.append(
            f"csi_plugin type must be one of {', '.join(PLUGIN_TYPES)}, not {go_quote(plugin.type)}"
        )
    problems += [
        f"csi_plugin directory {go_quote(path)} must be an absolute path below /"
        for path in (plugin.mount_dir, plugin.stage_publish_base_dir)
        if not path.startswith("/") or not path.strip("/") or ".." in path.split("/")
    ]
    if f"{plugin.stage_publish_base_dir}/".startswith(f"{plugin.mount_dir.rstrip('/')}/"):
        problems.append("csi_plugin stage_publish_base_dir must not be inside mount_dir")
    if plugin.health_timeout < 0:
        problems.append("csi_plugin health_timeout must not be negative")
    return problems


def _shape(task: Task) -> list[str]:
    problems: list[str] = []
    if not task.name:
        problems.append("Missing task name")
    elif "/" in task.name or "\\" in task.name:
        problems.append("Task name cannot include slashes")
    elif "\0" in task.name:
        problems.append("Task name cannot include null characters")
    elif (length := len(task.name.encode("utf-8", "replace"))) > MAX_NAME_BYTES:
        problems.append(f"Task name is too long: {length} bytes, but the limit is {MAX_NAME_BYTES}")
    elif task.name in ("alloc", ".", "..", *AGENT_FOLDERS):
        # A task's directory is a sibling of the shared allocation directory and the client's own directories.
        problems.append(f"Task name cannot be {go_quote(task.name)}")
    if not task.driver:
        problems.append("Missing task driver")
    if task.kill_timeout < 0:
        problems.append("KillTimeout must be a positive value")
    if task.shutdown_delay < 0:
        problems.append("ShutdownDelay must be a positive value")
    return problems


def _resource_errors(resources: Resources) -> list[str]:
    problems: list[str] = []
    if resources.cores > 0 and resources.cpu > 0:
        problems.append("Task can only ask for 'cpu' or 'cores' resource, not both.")
    minimum_errors = _minimum_errors(resources)
    if minimum_errors:
        problems.append(format_errors(minimum_errors))
    if resources.disk_mb > 0:
        problems.append(
            "Task can't ask for disk resources, they have to be specified at the task group level."
        )
    if resources.resize not in (None, "", IN_PLACE, REPLACE):
        problems.append(
            f'resize must be "{IN_PLACE}" or "{REPLACE}", not {go_quote(resources.resize or "")}'
        )
    for number, device in enumerate(resources.devices or [], 1):
        inner: list[str] = []
        if not device.name:
            inner.append(
                "device name must be given as one of the following: type, vendor/type, or vendor/type/name"
            )
        if device.count is None or device.count < 1:
            inner.append("device count must be at least 1")
        if device.share is not None and not 1 <= device.share <= 1000:
            inner.append("device share must be between 1 and 1000 (thousandths of a device)")
        for index, constraint in enumerate(device.constraints or [], 1):
            inner += nested(f"Constraint {index} validation failed", constraint_errors(constraint))
        for index, affinity in enumerate(device.affinities or [], 1):
            inner += nested(f"Affinity {index} validation failed", affinity_errors(affinity))
        problems += nested(f"device {number} failed validation", inner)
    problems += _numa_errors(resources)
    return problems


def _numa_errors(resources: Resources) -> list[str]:
    numa = resources.numa
    if numa is None:
        return []
    if numa.affinity not in ("none", "prefer", "require"):
        return ["numa affinity must be one of none, prefer, or require"]
    problems: list[str] = []
    if numa.devices and numa.affinity == "none":
        problems.append("numa affinity must be prefer or require when numa devices are specified")
    requested = {device.name for device in resources.devices or []}
    problems += [
        f'numa device "{name}" is not one of the devices that the task requests'
        for name in numa.devices or []
        if name not in requested
    ]
    return problems


def _minimum_errors(resources: Resources) -> list[str]:
    problems: list[str] = []
    if resources.cores < 0:
        problems.append(f"minimum Cores value is 0; got {resources.cores}")
    if resources.cores <= 0 and resources.cpu < MIN_CPU_MHZ:
        problems.append(f"minimum CPU value is {MIN_CPU_MHZ}; got {resources.cpu}")
    if resources.memory_mb < MIN_MEMORY_MB:
        problems.append(f"minimum MemoryMB value is {MIN_MEMORY_MB}; got {resources.memory_mb}")
    # -1 allows all of the node's memory.
    if resources.memory_max_mb not in (0, -1) and resources.memory_max_mb < resources.memory_mb:
        problems.append(
            f"MemoryMaxMB value ({resources.memory_max_mb}) should be larger than MemoryMB value ({resources.memory_mb})"
        )
    if resources.secrets_mb < 0:
        problems.append(f"minimum SecretsMB value is 0; got {resources.secrets_mb}")
    return problems


def _log_errors(log: LogConfig, disk_mb: int) -> list[str]:
    problems: list[str] = []
    if log.max_files < 1:
        problems.append(f"minimum number of files is 1; got {log.max_files}")
    if log.max_file_size_mb < 1:
        problems.append(f"minimum file size is 1MB; got {log.max_file_size_mb}")
    total = log.max_files * log.max_file_size_mb
    if not log.disabled and disk_mb <= total:
        problems.append(
            f"log storage ({total} MB) must be less than requested disk capacity ({disk_mb} MB)"
        )
    return problems


def _placement(task: Task, job_type: str) -> list[str]:
    problems: list[str] = []
    for number, constraint in enumerate(task.constraints or [], 1):
        problems += nested(f"Constraint {number} validation failed", constraint_errors(constraint))
        if constraint.operand in ("distinct_hosts", "distinct_property"):
            problems.append(
                f"Constraint {number} has disallowed Operand at task level: {constraint.operand}"
            )
    if job_type == "system":
        if task.affinities:
            problems.append("System jobs may not have an affinity block")
        return problems
    for number, affinity in enumerate(task.affinities or [], 1):
        problems += nested(f"Affinity {number} validation failed", affinity_errors(affinity))
    return problems


def _blocks(task: Task) -> list[str]:
    problems: list[str] = []
    for number, artifact in enumerate(task.artifacts or [], 1):
        problems += nested(f"Artifact {number} validation failed", _artifact_errors(artifact))
    if task.vault is not None:
        problems += nested("Vault validation failed", _vault_errors(task.vault))
    written: dict[str, int] = {}
    for number, template in enumerate(task.templates or [], 1):
        problems += nested(f"Template {number} validation failed", _template_errors(template))
        destination = template.dest_path or ""
        if destination in written:
            problems.append(f"Template {number} has same destination as {written[destination]}")
        else:
            written[destination] = number
    payload = task.dispatch_payload
    if payload is not None and escapes(payload.file):
        problems += nested(
            "Dispatch Payload validation failed", ["destination escapes allocation directory"]
        )
    if task.lifecycle is not None and task.lifecycle.hook not in HOOKS:
        message = (
            "no lifecycle hook provided"
            if not task.lifecycle.hook
            else f"invalid hook: {task.lifecycle.hook}"
        )
        problems.append(f"Lifecycle validation failed: {message}")
    for number, mount in enumerate(task.volume_mounts or []):
        if mount.volume and mount.destination is None:
            problems.append(f"Volume Mount ({number}) has no destination")
        if mount.propagation_mode not in (None, "", *PROPAGATION):
            problems.append(
                f"Volume Mount ({number}) has an invalid propagation mode: {go_quote(mount.propagation_mode or '')}"
            )
    problems += [
        f"Secret {go_quote(secret.name)} must have a provider and a path"
        for secret in task.secrets or []
        if not (secret.provider and secret.path)
    ]
    problems += [
        f'Secret {go_quote(secret.name)}: change_mode must be "noop" or "deploy", not {go_quote(secret.change_mode)}'
        for secret in task.secrets or []
        if secret.change_mode and secret.change_mode not in ("noop", "deploy")
    ]
    names: set[str] = set()
    for action in task.actions or []:
        if not action.name or not action.command:
            problems.append(f"Action {go_quote(action.name)} must have a name and a command")
        if action.name in names:
            problems.append(f"Action {go_quote(action.name)} is defined twice")
        names.add(action.name)
    return problems


def _artifact_errors(artifact: TaskArtifact) -> list[str]:
    problems: list[str] = []
    if not artifact.getter_source:
        problems.append("source must be specified")
    if artifact.getter_mode not in ("any", "file", "dir"):
        problems.append(
            f"invalid artifact mode {go_quote(artifact.getter_mode or '')}; must be one of: any, dir, file"
        )
    if escapes(artifact.relative_dest or ""):
        problems.append("destination escapes allocation directory")
    checksum = (artifact.getter_options or {}).get("checksum", "")
    if checksum and "${" not in checksum:
        problems += _checksum_errors(checksum)
    return problems


_DIGEST_LENGTHS = {"md5": 32, "sha1": 40, "sha256": 64, "sha512": 128}


def _checksum_errors(checksum: str) -> list[str]:
    kind, colon, digest = checksum.strip().partition(":")
    if not colon:
        return [f'checksum must be given as "type:value"; got {go_quote(checksum)}']
    if kind == "file":
        return []
    length = _DIGEST_LENGTHS.get(kind)
    if length is None:
        return [f"unsupported checksum type: {kind}"]
    if len(digest) != length or set(digest.lower()) - set("0123456789abcdef"):
        return [f"invalid {kind} checksum: {digest}"]
    return []


def _vault_errors(vault: Vault) -> list[str]:
    problems: list[str] = []
    if "root" in (vault.policies or []):
        problems.append('Can not specify "root" policy')
    if vault.change_mode not in ("noop", "restart", "signal"):
        problems.append(f"Unknown change mode {go_quote(vault.change_mode or '')}")
    if vault.change_mode == "signal" and not vault.change_signal:
        problems.append('Signal must be specified when using change mode "signal"')
    return problems


def _template_errors(template: Template) -> list[str]:
    problems: list[str] = []
    if not template.source_path and not template.embedded_tmpl:
        problems.append("Must specify a source path or have an embedded template")
    if not template.dest_path:
        problems.append("Must specify a destination for the template")
    elif escapes(template.dest_path):
        problems.append("destination escapes allocation directory")
    if template.change_mode == "signal":
        if not template.change_signal:
            problems.append('Must specify signal value when change mode is "signal"')
        if template.envvars:
            problems.append("cannot use signals with env var templates")
    elif template.change_mode == "script":
        if template.change_script is None:
            problems.append(
                "must specify change script configuration value when change mode is script"
            )
        elif not template.change_script.command:
            problems.append("must specify script path value when change mode is script")
    elif template.change_mode not in ("noop", "restart", "deploy"):
        problems.append("invalid change mode: must be one of noop, restart, signal, script")
    if (template.splay or 0) < 0:
        problems.append("Must specify positive splay value")
    perms = template.perms or ""
    if len(perms.lstrip("0")) > 4 or set(perms) - set("01234567"):
        problems.append(
            f"Failed to parse {go_quote(perms)} as octal: strconv.ParseUint: parsing {go_quote(perms)}: invalid syntax"
        )
    wait = template.wait
    if wait is not None:
        if wait.min is not None and wait.max is not None and wait.min > wait.max:
            problems.append(
                f"wait min {format_duration(wait.min)} is greater than max {format_duration(wait.max)}"
            )
        if (wait.min or 0) < 0:
            problems.append("wait min can not be negative")
    return problems


def _identity_errors(task: Task) -> list[str]:
    problems: list[str] = []
    seen: set[str] = {"default"}
    if task.identity is not None:
        problems += nested("Default identity is invalid", _identity_change_errors(task.identity))
    for identity in task.identities or []:
        if identity.name in seen:
            problems.append(f"Identity {go_quote(identity.name)} is defined twice")
        seen.add(identity.name)
        problems += nested(
            f"Identity {go_quote(identity.name)} is invalid", _one_identity_errors(identity)
        )
    return problems


def _one_identity_errors(identity: WorkloadIdentity) -> list[str]:
    problems: list[str] = []
    if (
        not identity.name
        or not identity.name.replace("-", "").replace("_", "").isalnum()
        or len(identity.name) > 128
    ):
        problems.append(
            f"invalid name {go_quote(identity.name)}. Must match regex ^[a-zA-Z0-9_-]{{1,128}}$"
        )
    for number, audience in enumerate(identity.audience or [], 1):
        if not audience:
            problems.append(f"an empty string is an invalid audience ({number})")
    problems += _identity_change_errors(identity)
    if identity.filepath and escapes(identity.filepath):
        problems.append("filepath escapes allocation directory")
    return problems


def _identity_change_errors(identity: WorkloadIdentity) -> list[str]:
    problems: list[str] = []
    if identity.change_mode not in IDENTITY_CHANGE_MODES:
        problems.append(
            f"invalid change_mode {go_quote(identity.change_mode)}; must be one of noop, restart, signal"
        )
    if identity.change_mode == "signal" and not identity.change_signal:
        problems.append('change_signal must be specified when using change_mode "signal"')
    if identity.ttl < 0:
        problems.append(f"ttl must be >= 0: {format_duration(identity.ttl)}")
    return problems


def escapes(path: str) -> bool:
    """Whether a path relative to the task directory escapes its parent, the allocation directory.

    Interpolated values are known only on the client, which checks them again.
    """
    # The task directory is a direct child of the allocation directory.
    joined = posixpath.normpath(posixpath.join("task", path.lstrip("/")))
    return joined == ".." or joined.startswith("../")
