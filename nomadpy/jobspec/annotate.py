"""Annotate a job diff with a plan's effects: allocation counts per group, and how each task is updated."""

from collections.abc import Container

import msgspec

from nomadpy.models.image_pins import PIN_KEY, changes_image, decode_pin
from nomadpy.models.jobs import resizing
from nomadpy.models.jobs.diff import FieldDiff, JobDiff, ObjectDiff, TaskDiff, TaskGroupDiff
from nomadpy.models.jobs.shared_mounts import WRITER_DIFF_FIELDS
from nomadpy.models.scheduling.plan_annotations import DesiredUpdates, PlanAnnotations

CREATE, DESTROY = "forces create", "forces destroy"
IN_PLACE, REPLACE = "forces in-place update", "forces create/destroy update"
RESIZE = "forces in-place resize"

# Changes that can be applied in place.
_IN_PLACE_FIELDS = frozenset(("KillTimeout",))
_IN_PLACE_OBJECTS = frozenset(("LogConfig", "Service", "Constraint", "Affinity", "Spread"))
_SIZE_FIELDS = {"Resources": ("CPU", "MemoryMB", "MemoryMaxMB"), "Config": (resizing.HARD_LIMIT,)}


def annotate(
    diff: JobDiff, annotations: PlanAnnotations | None, resized: Container[str] = ()
) -> JobDiff:
    """Return the annotated diff. `annotations` are the scheduler's counts, or None if it did not run.

    resized: the groups in which it resizes an allocation in place.
    """
    desired = (annotations.desired_tg_updates if annotations else None) or {}
    groups = [
        _group(group, desired.get(group.name), group.name in resized)
        for group in diff.task_groups or []
    ]
    return msgspec.structs.replace(diff, task_groups=groups or None)


def _group(group: TaskGroupDiff, desired: DesiredUpdates | None, is_resized: bool) -> TaskGroupDiff:
    size_notes = [RESIZE] if is_resized else []
    if not is_resized or (desired and (desired.destructive_update or desired.canary)):
        size_notes.append(REPLACE)
    return msgspec.structs.replace(
        group,
        updates=_updates(desired) if desired is not None else group.updates,
        fields=[_count(field) for field in group.fields] if group.fields else None,
        tasks=[_task(task, group.type, size_notes) for task in group.tasks]
        if group.tasks
        else None,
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


def _task(task: TaskDiff, group_type: str, size_notes: list[str]) -> TaskDiff:
    """size_notes: what a new size does to the group's allocations."""
    if task.type == "None":
        return task
    if group_type in ("Added", "Deleted"):
        notes = [CREATE if task.type == "Added" else DESTROY]
    elif _replaces(task):
        notes = [REPLACE]
    else:
        notes = size_notes if any(map(_changes_size, task.objects or [])) else [IN_PLACE]
    return msgspec.structs.replace(task, annotations=[*(task.annotations or []), *notes])


def _replaces(task: TaskDiff) -> bool:
    """Whether a change other than its size replaces the task."""
    return any(map(_field_replaces, task.fields or [])) or any(
        map(_object_replaces, task.objects or [])
    )


def _object_replaces(child: ObjectDiff) -> bool:
    if child.name not in _SIZE_FIELDS:
        return child.name not in _IN_PLACE_OBJECTS
    return bool(child.objects) or any(
        field.old == resizing.IN_PLACE
        if (child.name, field.name) == ("Resources", "Resize")
        else field.name not in _SIZE_FIELDS[child.name]
        for field in _changed(child)
    )


def _changes_size(child: ObjectDiff) -> bool:
    return any(field.name in _SIZE_FIELDS.get(child.name, ()) for field in _changed(child))


def _changed(child: ObjectDiff) -> list[FieldDiff]:
    return [field for field in child.fields or [] if field.type != "None"]


def _field_replaces(field: FieldDiff) -> bool:
    if field.name == f"Meta[{PIN_KEY}]":
        return changes_image(decode_pin(field.old), decode_pin(field.new))
    return field.type != "None" and field.name not in (*_IN_PLACE_FIELDS, *WRITER_DIFF_FIELDS)
