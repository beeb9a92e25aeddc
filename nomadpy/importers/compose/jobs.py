"""Convert the triggers of a project's `jobs`, which run like the services in runs.py."""

from nomadpy.importers.compose.loading.derived import is_job
from nomadpy.importers.compose.runs import DISPATCH, SCHEDULE
from nomadpy.importers.jobs.stack import NO_MANUAL_RUNS_KEY
from nomadpy.importers.model import Workload
from nomadpy.importers.source import Field


def declare_trigger(job: Field) -> None:
    """Give a job the extension key for its first schedule, or else for running on request. Raises InvalidRequestError."""
    if not is_job(job):
        return
    triggers = job["triggers"]
    if not (triggers["manual"] or triggers["schedule"]):
        raise triggers.error("must have `manual` or `schedule`")
    extension = job[SCHEDULE] or job[DISPATCH]
    if entries := list(triggers["schedule"]):
        if extension:
            raise extension.error("cannot be combined with triggers.schedule; remove one")
        first = entries[0]
        settings = {} if first.is_text else {"time_zone": first["timezone"]}
        settings["cron"] = _cron(first)
        job.entries()[SCHEDULE] = Field(settings, first.file, first.line, first.path)
    elif not extension:
        job.entries()[DISPATCH] = Field("true", triggers.file, triggers.line, triggers.path)


def apply_triggers(workload: Workload) -> None:
    """Add what the extension keys cannot express. Raises InvalidRequestError."""
    if not is_job(workload.origin):
        return
    triggers = workload.origin["triggers"]
    if not triggers["manual"].flag(True):
        workload.groups[0].meta[NO_MANUAL_RUNS_KEY] = "true"
    entries = list(triggers["schedule"])
    if not (entries and workload.schedule):
        return
    zone, queues = _settings(entries[0])
    for entry in entries[1:]:
        if _settings(entry) != (zone, queues):
            raise entry.error(
                "must have the same timezone and concurrency as the job's first schedule; use two jobs"
            )
    more_specs = tuple(_cron(entry).required() for entry in entries[1:])
    workload.schedule = workload.schedule._replace(more_specs=more_specs, queues=queues)


def _cron(entry: Field) -> Field:
    return entry if entry.is_text else entry["cron"]


def _settings(entry: Field) -> tuple[str, bool]:
    """Return a schedule's time zone, and whether a launch waits for the previous one."""
    if entry.is_text:
        return "", False
    if entry["missed_fires"].choice({"one": False, "skip": True}, False):
        entry["missed_fires"].skip("launches that the cluster missed are made up by a single one")
    queues = entry["concurrency"].choice({"forbid": False, "queue": True}, False)
    return entry["timezone"].text(), queues
