"""Generate jobs that have a variable in one string field, for every such field that Nomad and nomadpy share.

A free-text field gets a marker and the variable, whose value names the level that defines it. A field that only takes
certain values gets just the variable, which is valid only at the field's own level.
"""

import hashlib
from dataclasses import dataclass
from typing import Any

from nomadpy.jobspec.hcl.schema import schema
from nomadpy.runtime.units import SECOND
from tests.fields.inventory import Field, job_fields
from tests.fields.jobs import is_reported, job_with, shaped

LEVELS = ("job", "group", "task")
PROGRAMS = "/run/programs"
"""Holds scripts that record their name and arguments."""
_VALUES = {
    "job.region": "global",
    "job.namespace": "default",
    "job.type": "service",
    "job.datacenters": "dc1",
    "job.node_pool": "default",
    "constraint.attribute": "linux",
    "constraint.value": "linux",
    "operator": "=",
    "task.driver": "raw_exec",
    "task.user": "nobody",
    "kill_signal": "SIGINT",
    "change_signal": "SIGINT",
    "lifecycle.hook": "poststart",
    "restart.mode": "fail",
    "artifact.mode": "file",
    "artifact.source": "http://127.0.0.1:8500/{}",
    "artifact.destination": "local/{}",
    "template.source": "local/file",
    "template.destination": "local/{}",
    "template.perms": "600",
    "change_mode": "noop",
    "command": PROGRAMS + "/{}",
    "volume_mount.volume": "data",
    "volume_mount.destination": "/{}",
    "volume_mount.propagation_mode": "private",
    "volume_mount.selinux_label": "z",
    "secret.provider": "nomad",
    "secret.path": "nomad/jobs",
    "secret.config": "default",
    "identity.filepath": "local/{}",
    "volume.type": "host",
    "volume.source": "shared-r1",
    "network.mode": "bridge",
    "dns.servers": "192.0.2.53",
    "tagged_addresses": "{}:80",
    "host_network": "default",
    "port": "web",
    "listener_port": "web",
    "address_mode": "host",
    "task": "t",
    "path": "/{}",
}
"""Valid values, by the end of a field's path; the first match applies. `{}` is free text, which is the default."""
_SCRIPT_CHECK = {"Type": "script", "Command": f"{PROGRAMS}/record", "TaskName": "t", "Path": ""}
_IDENTITY = {"Name": "other", "File": True, "TTL": 3600 * SECOND}
_SIBLINGS = {
    "check.command": _SCRIPT_CHECK,
    "check.args": _SCRIPT_CHECK,
    "check.task": _SCRIPT_CHECK,
    "check.grpc_service": {"Type": "grpc", "Path": ""},
    "check.tls_server_name": {"Protocol": "https"},
    "change_script.args": {"Command": f"{PROGRAMS}/record"},
    "action.args": {"Command": f"{PROGRAMS}/record"},
    "template.source": {"EmbeddedTmpl": ""},
    "template.change_signal": {"ChangeMode": "signal"},
    "periodic.cron": {"Specs": None},
    **{f"task.identity.{name}": _IDENTITY for name in ("name", "aud", "filepath", "service_name")},
}
"""The other settings without which a field has no visible effect."""


@dataclass(frozen=True)
class Case:
    """source: `meta` for the job's metadata, or `node` for the node's."""

    field: Field
    source: str

    @property
    def name(self) -> str:
        return f"{self.field.path}/{self.source}"

    @property
    def marker(self) -> str:
        return f"m{hashlib.sha256(self.name.encode()).hexdigest()[:7]}"

    @property
    def reference(self) -> str:
        return "${NOMAD_META_v}" if self.source == "meta" else f"${{meta.{self.marker}}}"

    @property
    def is_free_text(self) -> bool:
        return "{}" in self._lookup(_VALUES, "{}")

    def value_at(self, level: str) -> str:
        """The variable's value at one of LEVELS, or on the `node`."""
        if self.is_free_text:
            return level
        own_level = [name for name in self.field.path.split(".")[:-1] if name in LEVELS][-1]
        return self._lookup(_VALUES, "") if level in ("node", own_level) else "wrong"

    def job(self) -> dict[str, Any]:
        text = self.reference
        if self.is_free_text:
            text = self._lookup(_VALUES, "{}").format(f"{self.marker}x{text}")
        value = shaped(self.field, text)
        if self.field.path.endswith("secret.config"):
            value = {"namespace": text}
        elif self.field.path.endswith("task.config"):
            value = {"args": [text]}
        job = job_with(self.field, value, **self._lookup(_SIBLINGS, {}))
        group = job["TaskGroups"][0]
        for level, block in zip(LEVELS, (job, group, group["Tasks"][0]), strict=True):
            block.setdefault("Meta", {})["v"] = self.value_at(level)
        return job

    def _lookup(self, table: dict[str, Any], default: Any) -> Any:
        path = f".{self.field.path}"
        return next((value for end, value in table.items() if path.endswith(f".{end}")), default)


def cases() -> list[Case]:
    """Fields that have no effect here are left out, because setting them already yields a warning."""
    return [
        Case(field, source)
        for field in job_fields()
        if field.steps[-1].type in ("string", "any", "list string")
        and _is_in_nomad(field)
        and not is_reported(field)
        for source in ("meta", "node")
        # Whether Nomad resolves a reference to another meta entry depends on the order of a Go map.
        if not (source == "meta" and field.path.endswith(tuple(f"{at}.meta" for at in LEVELS)))
    ]


def _is_in_nomad(field: Field) -> bool:
    """The JSON of an empty block omits our extensions and HCL's shorthands, and also `csi_plugin`."""
    blocks = ("Job", *(step.type for step in field.steps[:-1]))
    return "task.service.connect" not in field.path and all(
        step.wire in schema(block).empty or step.name == "csi_plugin"
        for block, step in zip(blocks, field.steps, strict=True)
    )
