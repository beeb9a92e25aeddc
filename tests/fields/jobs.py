"""Build a small valid job that sets a given field."""

import copy
from typing import Any

from nomadpy.feature_state.registry import SCHEMA
from nomadpy.jobspec.findings.cluster import Cluster
from nomadpy.jobspec.findings.report import findings
from nomadpy.jobspec.parsing.decode import decode
from nomadpy.models.jobs.job import Job
from nomadpy.runtime.errors import InvalidRequestError, ValidationError
from nomadpy.runtime.units import SECOND
from nomadpy.server.kernel.settings import ServerSettings
from nomadpy.server.workloads.job_admission.admission import admit
from nomadpy.state.engine.store import StateStore
from tests.fields.inventory import Field
from tests.support.server.admission_rules import RULES

_SETTINGS = ServerSettings(id="id", name="name", rpc_address="127.0.0.1:4647")
_EMPTY = StateStore(SCHEMA).snapshot()
_RULE = {"LTarget": "${attr.kernel.name}", "Operand": "=", "RTarget": "linux"}
_LISTENER = {"Port": 9000, "Protocol": "tcp", "Services": [{"Name": "other"}]}
REQUIRED: dict[str, dict[str, Any]] = {
    "Action": {"Name": "act", "Command": "/bin/echo"},
    "Affinity": _RULE | {"Weight": 50},
    "ChangeScript": {"Command": "/bin/echo", "Timeout": 5 * SECOND},
    "Constraint": _RULE,
    "ConsulExposePath": {"Path": "/", "LocalPathPort": 80, "ListenerPort": "web"},
    "ConsulGateway": {"Ingress": {"Listeners": [_LISTENER]}},
    "ConsulUpstream": {"DestinationName": "other", "LocalBindPort": 9000},
    "JobUILink": {"Label": "docs", "URL": "http://localhost/"},
    "PeriodicConfig": {"Enabled": True, "SpecType": "cron", "Specs": ["0 0 1 1 *"]},
    "Port": {"Label": "extra"},
    "RequestedDevice": {"Name": "gpu"},
    "ScalingPolicy": {"Min": 1, "Max": 2},
    "Secret": {"Name": "s", "Provider": "nomad", "Path": "nomad/jobs"},
    "Service": {"Name": "web", "PortLabel": "web", "Provider": "consul"},
    "ServiceCheck": {"Type": "http", "Path": "/", "Interval": 2 * SECOND, "Timeout": 5 * SECOND},
    "Spread": {"Attribute": "${node.datacenter}", "Weight": 50},
    "SpreadTarget": {"Value": "dc1", "Percent": 50},
    "TaskArtifact": {"GetterSource": "http://127.0.0.1:8500/file"},
    "TaskCSIPluginConfig": {"ID": "plugin", "Type": "node"},
    "Template": {"EmbeddedTmpl": "text", "DestPath": "local/out"},
    "VolumeMount": {"Volume": "data", "Destination": "/data"},
    "VolumeRequest": {"Name": "data", "Type": "host", "Source": "shared-r1"},
    "WorkloadIdentity": {"Audience": ["audience"]},
}
"""What each kind of block needs to be valid."""


def job_with(field: Field, value: Any, **siblings: Any) -> dict[str, Any]:
    """Return a job in wire case. value: None leaves the field as it is. siblings: other fields of its block."""
    task = {"Name": "t", "Driver": "raw_exec", "Config": {"command": "/bin/true"}}
    network = {"Mode": "bridge", "DynamicPorts": [{"Label": "web"}]}
    group = {"Name": "g", "Tasks": [task], "Networks": [network]}
    if ".volume" in field.path:
        group["Volumes"] = {"data": dict(REQUIRED["VolumeRequest"])}
    block = job = {"ID": "j", "Name": "j", "Type": "service", "TaskGroups": [group]}
    for step in field.steps[:-1]:
        new = copy.deepcopy(REQUIRED.get(step.type, {}))
        if step.wire == "ReservedPorts":
            new["Value"] = 7000
        if step.wire == "SidecarTask":
            block["SidecarService"] = {}
        if step.shape == "list":
            block = block.setdefault(step.wire, [new])[0]
        elif step.shape == "by_label":
            block = block.setdefault(step.wire, {"data": new})["data"]
        else:
            block = block.setdefault(step.wire, new)
    block.update(siblings)
    if value is not None:
        block[field.steps[-1].wire] = value
    return job


def shaped(field: Field, value: Any) -> Any:
    """Wrap a value in the list or map that the field takes."""
    step = field.steps[-1]
    if step.shape == "list" or step.type.startswith("list"):
        value = [value]
    return {"key": value} if step.shape == "map" else value


def sample(field: Field) -> Any:
    """Return a value of the field's type that is not its default."""
    step = field.steps[-1]
    if step.is_block:
        return shaped(field, {})
    kind = step.type.removeprefix("list ")
    values = {"string": "sample", "any": "sample", "bool": True, "duration": 7 * SECOND}
    return shaped(field, values.get(kind, 7))


def messages(job: dict[str, Any]) -> list[str]:
    """Return the warnings and errors that a user gets for a job."""
    raw = decode(job, Job)
    warnings = findings(raw, Cluster())
    try:
        return [*warnings, *admit(raw, _SETTINGS, _EMPTY, rules=RULES).notes]
    except (InvalidRequestError, ValidationError) as error:
        return [*warnings, error.message]


def is_reported(field: Field) -> bool:
    """Whether setting the field yields a message that it, or a block around it, is not supported."""
    if field.steps[-1].wire.startswith("+"):
        return False
    names = [step.name for step in field.steps if step.name not in ("group", "task", "service")]
    return any(
        any(name in message for name in names) and any(verdict in message for verdict in _VERDICTS)
        for message in messages(job_with(field, sample(field)))
    )


_VERDICTS = ("has no effect", "which is not supported", "Please remove", "only services in this")
