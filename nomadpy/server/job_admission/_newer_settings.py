"""Keep the job settings that older servers cannot store out of the log until the upgrade is finalized."""

from __future__ import annotations

import msgspec

from nomadpy.fsm.formats import needs_finalization
from nomadpy.models.jobs.job import Job

_SINCE_FORMAT = 11
_SETTINGS = {
    "Strict": "strict",
    "StartPeriod": "start_period",
    "InitialDelay": "initial_delay",
    "FailDeployment": "fail_deployment",
}


def without_newer_settings(job: Job, log_format: int) -> tuple[Job, list[str]]:
    """Return the job as this log format can store it, and a warning for each dropped setting.

    Importers add these settings, so rejecting them would block `nomadpy up` during an upgrade.
    """
    if log_format >= _SINCE_FORMAT:
        return job, []
    raw = msgspec.to_builtins(job)
    checks = [
        check
        for group in raw["TaskGroups"] or ()
        for owner in (group, *(group["Tasks"] or ()))
        for service in owner["Services"] or ()
        for check in service["Checks"] or ()
    ]
    dropped = {
        f"check setting {name}"
        for check in checks
        for key, name in _SETTINGS.items()
        if check.pop(key, None) is not None
    }
    dropped |= {
        "secret setting change_mode"
        for group in raw["TaskGroups"] or ()
        for task in group["Tasks"] or ()
        for secret in task.get("Secrets") or ()
        if secret.pop("ChangeMode", None) is not None
    }
    if not dropped:
        return job, []
    return msgspec.convert(raw, Job), [
        needs_finalization(f"the {name} is ignored: it", _SINCE_FORMAT, log_format)
        + " and deploy the job again"
        for name in sorted(dropped)
    ]
