"""Read a service's schedule, and report the `x-nomadpy-` keys that do not exist."""

from __future__ import annotations

import difflib

from nomadpy.importers.model import Restart, Schedule, Workload
from nomadpy.importers.source import Field
from nomadpy.jobspec.schedules.cron import error_of, next_launch

SCHEDULE = "x-nomadpy-schedule"
_PREFIX = "x-nomadpy-"
_KEYS = {
    "the top level": ("copy-images",),
    "a service": ("after-backup", "before-backup", "expose", "schedule", "secret-env"),
    "a volume": ("replication",),
}


def report_unknown_keys(root: Field) -> None:
    """Compose ignores every `x-` key, so a typo would otherwise go unnoticed."""
    places = {name: place for place, names in _KEYS.items() for name in names}
    holders = [root], root["services"].entries().values(), root["volumes"].entries().values()
    for place, fields in zip(_KEYS, holders, strict=True):
        for key, entry in (pair for field in fields for pair in field.entries().items()):
            name = key.removeprefix(_PREFIX)
            if key.lower().startswith("x-nomad") and places.get(name) != place:
                (nearest,) = difflib.get_close_matches(name, places, n=1, cutoff=0)
                entry.skip(
                    f"no such key exists here; the nearest is {_PREFIX}{nearest}, for {places[nearest]}"
                )


def add_schedule(workload: Workload, *, is_needed: bool, is_preview: bool) -> None:
    """Turn a service with a schedule into a periodic job. is_needed: another service depends on it. Raises InvalidRequestError."""
    service, group = workload.origin, workload.groups[0]
    if not (field := service[SCHEDULE]):
        return
    for key, entry in {}.items() if field.is_text else field.entries().items():
        if key not in ("cron", "time_zone"):
            raise entry.error("is not a schedule setting; use cron and time_zone")
    if is_needed or service["ports"] or service["x-nomadpy-expose"] or len(group.containers) > 1:
        raise field.error(
            "is for a task that exits, so it cannot be on a service that has ports or that others depend on. "
            "Give the task a service of its own"
        )
    if service["restart"].value in ("always", "unless-stopped"):
        service["restart"].differs("a scheduled task is not restarted until its next run")
    if is_preview:
        field.differs("a preview does not run scheduled tasks")
    cron, zone = (field, "") if field.is_text else (field["cron"], field["time_zone"].text())
    if len(text := cron.required()) > 256 or not (error_of(text) or next_launch(text, 0)):
        raise cron.error(
            "must be a cron expression of at most 256 characters, for a date that exists"
        )
    workload.schedule = Schedule(text, zone, overlap=False, enabled=not is_preview)
    if workload.type in ("service", "system"):
        workload.type = "batch" if workload.type == "service" else "sysbatch"
        group.restart, group.update = Restart(0), None
