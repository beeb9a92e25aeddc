"""Annotate a job diff with a plan's effects: allocation counts per group, and how each task is updated."""

from __future__ import annotations

import msgspec

from nomadpy.models.image_pins import PIN_KEY, changes_image, decode_pin
from nomadpy.models.jobs.diff import FieldDiff, JobDiff, TaskDiff, TaskGroupDiff
from nomadpy.models.jobs.shared_mounts import WRITER_DIFF_FIELDS
from nomadpy.models.scheduling.plan_annotations import DesiredUpdates, PlanAnnotations

CREATE, DESTROY = "forces create", "forces destroy"
IN_PLACE, REPLACE = "forces in-place update", "forces create/destroy update"

# Changes that can be applied in place.
_IN_PLACE_FIELDS = frozenset(("KillTimeout",))
_IN_PLACE_OBJECTS = frozenset(("LogConfig", "Service", "Constraint", "Affinity", "Spread"))


def annotate(diff: JobDiff, annotations: PlanAnnotations | None) -> JobDiff:
    """Return the annotated diff. `annotations` are the scheduler's counts, or None if it did not run."""
    desired = (annotations.desired_tg_updates if annotations else None) or {}
    groups = [_group(group, desired.get(group.name)) for group in diff.task_groups or []]
    return msgspec.structs.replace(diff, task_groups=groups or None)


def _group(group: TaskGroupDiff, desired: DesiredUpdates | None) -> TaskGroupDiff:
    return msgspec.structs.replace(
        group,
        updates=_updates(desired) if desired is not None else group.updates,
        fields=[_count(field) for field in group.fields] if group.fields else None,
        tasks=[_task(task, group.type) for task in group.tasks] if group.tasks else None,
    )


def _updates(desired: DesiredUpdates) -> dict[str, int]:
    counts = {
        "ignore": desired.ignore,
        "create": desired.place,
        "migrate": desired.migrate,
        "destroy": desired.stop,
        "canary": desired.canary,
        "in-place update": desired.in_place_update,
        "create/destroy update": desired.destructive_update,
    }
    return {name: count for name, count in sorted(counts.items()) if count}


def _count(field: FieldDiff) -> FieldDiff:
    if field.name != "Count":
        return field
    before, after = int(field.old or "0"), int(field.new or "0")
    if before == after:
        return field
    return _with_annotation(field, CREATE if before < after else DESTROY)


def _with_annotation(field: FieldDiff, note: str) -> FieldDiff:
    return msgspec.structs.replace(field, annotations=[*(field.annotations or []), note])


def _task(task: TaskDiff, group_type: str) -> TaskDiff:
    if task.type == "None":
        return task
    if group_type in ("Added", "Deleted"):
        note = CREATE if task.type == "Added" else DESTROY
    else:
        note = REPLACE if _replaces(task) else IN_PLACE
    return msgspec.structs.replace(task, annotations=[*(task.annotations or []), note])


def _replaces(task: TaskDiff) -> bool:
    return any(map(_field_replaces, task.fields or [])) or any(
        child.name not in _IN_PLACE_OBJECTS for child in task.objects or []
    )


def _field_replaces(field: FieldDiff) -> bool:
    if field.name == f"Meta[{PIN_KEY}]":
        return changes_image(decode_pin(field.old), decode_pin(field.new))
    return field.type != "None" and field.name not in (*_IN_PLACE_FIELDS, *WRITER_DIFF_FIELDS)
