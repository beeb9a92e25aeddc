"""Restore the extensions of a job that Nomad's Go SDK read and wrote back without them, as `nomad job start` does."""

from collections.abc import Mapping
from typing import Any

import msgspec

from nomadpy.models.calls.jobs import JobWrite
from nomadpy.state.engine.snapshot import Snapshot

_Fields = Mapping[str, "_Fields | None"]
"""JSON keys: None for an extension, or the fields below one of Nomad's own blocks."""

_SERVICE: _Fields = {
    "Proxy": None,
    "Ingress": None,
    "Checks": dict.fromkeys(("Strict", "StartPeriod", "InitialDelay", "FailDeployment")),
}
_TASK: _Fields = {
    "Services": _SERVICE,
    "Secrets": {"ChangeMode": None},
    "Resources": {"Devices": {"Share": None}, "Resize": None},
}
_JOB: _Fields = {
    "NetworkPolicy": None,
    "RunPolicy": None,
    "DependsOn": None,
    "Periodic": {"MaxRunning": None},
    "ParameterizedJob": {"MaxRunning": None, "ConcurrencyKey": None},
    "Multiregion": {"Failover": None},
    "TaskGroups": {"DependsOn": None, "Availability": None, "Services": _SERVICE, "Tasks": _TASK},
}


def with_kept_extensions(request: JobWrite, snapshot: Snapshot) -> JobWrite:
    """Return the request with the extensions that its job omits, if that job is a copy of some version of the stored one.

    Only a copy has a job's index, so deleting a block from a job file still removes it.
    """
    if not (request.keep_extensions and request.job.get("JobModifyIndex")):
        return request
    stored = snapshot.job(request.options.namespace, str(request.job.get("ID")))
    return msgspec.structs.replace(
        request, job=_merged(request.job, msgspec.to_builtins(stored), _JOB)
    )


def _merged(submitted: Any, stored: Any, fields: _Fields) -> Any:
    if isinstance(submitted, list) and isinstance(stored, list):
        by_identity = {_identity(item): item for item in stored}
        return [_merged(item, by_identity.get(_identity(item)), fields) for item in submitted]
    if not (isinstance(submitted, dict) and isinstance(stored, dict)):
        return submitted
    merged = dict(submitted)
    for key, below in fields.items():
        if below is None:
            if key not in submitted and stored.get(key) is not None:
                merged[key] = stored[key]
        elif key in submitted:
            merged[key] = _merged(submitted[key], stored.get(key), below)
    return merged


def _identity(block: Any) -> tuple[str, str] | None:
    """Services can share a name if their ports differ."""
    if not isinstance(block, dict):
        return None
    return block.get("Name") or "", block.get("PortLabel") or ""
