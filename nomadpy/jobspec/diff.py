"""Compute the structural diff of two jobs, as shown by `job plan` and the job history.

A struct's scalars and string maps become fields (`Meta[team]`); structs and lists become objects. In a contextual
diff, a changed object also includes its unchanged fields (type None). `annotate` (annotate.py) adds the plan's
effects.
"""

import json
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from operator import attrgetter
from typing import Any

import msgspec

from nomadpy.jobspec.annotate import annotate
from nomadpy.models.jobs.diff import FieldDiff, JobDiff, ObjectDiff, TaskDiff, TaskGroupDiff
from nomadpy.models.jobs.job import Dependency, Job, Multiregion, ParameterizedJobConfig, TaskGroup
from nomadpy.models.jobs.resources import NetworkResource, Resources
from nomadpy.models.jobs.service import Service, ServiceCheck
from nomadpy.models.jobs.task import Task
from nomadpy.runtime.errors import InvalidRequestError

__all__ = ["annotate", "diff_jobs"]

NONE, ADDED, DELETED, EDITED = "None", "Added", "Deleted", "Edited"

Flat = dict[str, str]

# Fields that change on every registration, or that the user does not write.
_IGNORED_JOB_FIELDS = frozenset(
    "ID Status StatusDescription Version Stable CreateIndex ModifyIndex JobModifyIndex Update SubmitTime NomadTokenID "
    "VersionTag ManualChange Payload".split()
)


# Extensions of Nomad's structs.
_SILENT_WHEN_UNSET = frozenset(("MaxRunning", "ConcurrencyKey"))


def diff_jobs(old: Job | None, new: Job | None, *, contextual: bool = True) -> JobDiff:
    """Return the diff from `old` to `new`, either of which can be None.

    Raises InvalidRequestError if the jobs have different IDs.
    """
    if old is not None and new is not None and old.id != new.id:
        raise InvalidRequestError(f"can not diff jobs with different IDs: {old.id} and {new.id}")
    present = new or old
    both = partial(_old_and_new, old, new)
    fields = _fields(
        _flat(old, _IGNORED_JOB_FIELDS), _flat(new, _IGNORED_JOB_FIELDS), contextual=False
    )
    objects = _all(
        _strings(*both("datacenters"), "Datacenters", contextual),
        _set(*both("constraints"), "Constraint", contextual),
        _set(*both("affinities"), "Affinity", contextual),
        _set(*both("spreads"), "Spread", contextual),
        _object(*both("periodic"), "Periodic", contextual),
        _object(*both("parameterized_job"), "ParameterizedJob", contextual),
        _object(*both("multiregion"), "Multiregion", contextual),
        _object(*both("ui"), "UI", contextual),
        _object(*both("network_policy"), "NetworkPolicy", contextual),
        _object(*both("run_policy"), "RunPolicy", contextual, {"ParentIndex"}),
        _set(*both("depends_on"), "DependsOn", contextual),
    )
    groups = [_group(before, after, contextual) for before, after in _pairs(*both("task_groups"))]
    kind = _kind(old, new)
    if kind == EDITED:
        changed = (
            any(f.type != NONE for f in fields) or objects or any(g.type != NONE for g in groups)
        )
        kind = EDITED if changed else NONE
    return JobDiff(
        type=kind,
        id=present.id if present else "",
        fields=fields or None,
        objects=objects or None,
        task_groups=groups or None,
    )


def _group(old: TaskGroup | None, new: TaskGroup | None, contextual: bool) -> TaskGroupDiff:
    both = partial(_old_and_new, old, new)
    silent = {"Name"}
    if not any(both("inputs_version")):
        silent.add("InputsVersion")
    old_volumes, new_volumes = both("volumes")
    fields = _fields(_flat(old, silent), _flat(new, silent), contextual=False)
    objects = _all(
        _set(*both("constraints"), "Constraint", contextual),
        _set(*both("affinities"), "Affinity", contextual),
        _set(*both("spreads"), "Spread", contextual),
        _object(*both("restart_policy"), "RestartPolicy", contextual),
        _object(*both("disconnect"), "Disconnect", contextual),
        _object(*both("migrate"), "Migrate", contextual),
        _object(*both("reschedule_policy"), "ReschedulePolicy", contextual),
        _object(*both("ephemeral_disk"), "EphemeralDisk", contextual),
        _object(*both("scaling"), "Scaling", contextual, _IGNORED_SCALING_FIELDS),
        _object(*both("consul"), "Consul", contextual),
        _object(*both("update"), "Update", contextual, {"Stagger"}),
        _set(*both("networks"), "Network", contextual),
        _set(_values(old_volumes), _values(new_volumes), "Volume", contextual),
        _diff_by_key(*both("services"), "Service", contextual),
        _set(*both("depends_on"), "DependsOn", contextual),
        _object(*both("availability"), "Availability", contextual),
    )
    tasks = [_task(before, after, contextual) for before, after in _pairs(*both("tasks"))]
    kind = _kind(old, new)
    if kind == EDITED and not fields and not objects and all(t.type == NONE for t in tasks):
        kind = NONE
    return TaskGroupDiff(
        type=kind,
        name=_name(new or old),
        fields=fields or None,
        objects=objects or None,
        tasks=tasks or None,
    )


def _task(old: Task | None, new: Task | None, contextual: bool) -> TaskDiff:
    both = partial(_old_and_new, old, new)
    silent = {"Name", "Config"}
    fields = _fields(_flat(old, silent), _flat(new, silent), contextual=False)
    objects = _all(
        _set(*both("constraints"), "Constraint", contextual),
        _set(*both("affinities"), "Affinity", contextual),
        _config(*both("config"), "Config", contextual),
        _object(*both("resources"), "Resources", contextual),
        _object(*both("restart_policy"), "RestartPolicy", contextual)
        if old is not None and new is not None
        else [],
        _object(*both("lifecycle"), "Lifecycle", contextual),
        _object(*both("log_config"), "LogConfig", contextual),
        _object(*both("dispatch_payload"), "DispatchPayload", contextual),
        _set(*both("artifacts"), "Artifact", contextual),
        _diff_by_key(*both("services"), "Service", contextual),
        _object(*both("vault"), "Vault", contextual),
        _object(*both("consul"), "Consul", contextual),
        _diff_by_key(*both("templates"), "Template", contextual, attrgetter("dest_path")),
        _object(*both("identity"), "Identity", contextual),
        _diff_by_key(*both("identities"), "Identity", contextual),
        _set(*both("volume_mounts"), "VolumeMount", contextual),
        _object(*both("csi_plugin_config"), "TaskCSIPluginConfig", contextual),
        _set(*both("scaling_policies"), "Scaling", contextual, _IGNORED_SCALING_FIELDS),
        _diff_by_key(*both("actions"), "Action", contextual),
        _diff_by_key(*both("secrets"), "Secret", contextual),
        _object(*both("schedule"), "Schedule", contextual),
    )
    kind = _kind(old, new)
    if kind == EDITED and not fields and not objects:
        kind = NONE
    return TaskDiff(
        type=kind, name=_name(new or old), fields=fields or None, objects=objects or None
    )


_IGNORED_SCALING_FIELDS = frozenset(
    ("ID", "CreateIndex", "ModifyIndex", "Namespace", "Target", "FileCount")
)

# Names of nested objects that differ from the field's wire name.
_INNER_NAMES: dict[tuple[type, str], str] = {
    (NetworkResource, "ReservedPorts"): "Static Port",
    (NetworkResource, "DynamicPorts"): "Dynamic Port",
    (Resources, "Networks"): "Network",
    (Resources, "Devices"): "Device",
    (Service, "Checks"): "Check",
    (Service, "Connect"): "ConsulConnect",
    (ServiceCheck, "CheckRestart"): "CheckRestart",
    (Multiregion, "Regions"): "Region",
    (ParameterizedJobConfig, "MetaRequired"): "MetaRequired",
}


def _old_and_new(old: object, new: object, attribute: str) -> tuple[Any, Any]:
    """Return an attribute of both versions, with None for a version that does not exist."""
    before = None if old is None else getattr(old, attribute)
    after = None if new is None else getattr(new, attribute)
    return before, after


def _values(volumes: dict[str, Any] | None) -> list[Any]:
    return [volumes[name] for name in sorted(volumes)] if volumes else []


def _all(*parts: list[ObjectDiff]) -> list[ObjectDiff]:
    return [item for part in parts for item in part]


def _name(value: Any) -> str:
    return str(value.name) if value is not None else ""


def _kind(old: object, new: object) -> str:
    if old is None and new is None:
        return NONE
    if old is None:
        return ADDED
    if new is None:
        return DELETED
    return NONE if old == new else EDITED


def _pairs(old: Sequence[Any] | None, new: Sequence[Any] | None) -> list[tuple[Any, Any]]:
    """Pair old and new items by name, in name order."""
    before = {_name(item): item for item in old or []}
    after = {_name(item): item for item in new or []}
    return [(before.get(name), after.get(name)) for name in sorted({*before, *after})]


def _wire_fields(value: msgspec.Struct) -> Iterable[tuple[str, Any]]:
    kind = type(value)
    for attribute, wire in zip(kind.__struct_fields__, kind.__struct_encode_fields__, strict=True):
        yield wire, getattr(value, attribute)


def _flat(value: msgspec.Struct | None, ignored: Iterable[str] = ()) -> Flat:
    """Flatten a struct's scalars and string maps to strings."""
    if value is None:
        return {}
    hidden = frozenset(ignored)
    out: Flat = {}
    for wire, item in _wire_fields(value):
        if wire in hidden or item is None:
            continue
        if not item and (wire in _SILENT_WHEN_UNSET or isinstance(value, Dependency)):
            continue
        if isinstance(item, dict):
            # A map with non-scalar values becomes a nested object (see _inner).
            if all(isinstance(entry, str | int | float) for entry in item.values()):
                out.update({f"{wire}[{key}]": _text(entry) for key, entry in item.items()})
        elif isinstance(item, str | int | float):
            out[wire] = _text(item)
    return out


def _text(value: Any) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, str):
        return value
    if isinstance(value, float):
        return f"{value:g}"
    return str(value)


def _fields(old: Flat, new: Flat, *, contextual: bool) -> list[FieldDiff]:
    names = sorted({*old, *new})
    diffs = (_field(name, old.get(name, ""), new.get(name, ""), contextual) for name in names)
    return [item for item in diffs if item is not None]


def _field(name: str, old: str, new: str, contextual: bool) -> FieldDiff | None:
    if old == new:
        return FieldDiff(type=NONE, name=name, old=old, new=new) if contextual else None
    kind = ADDED if not old else DELETED if not new else EDITED
    return FieldDiff(type=kind, name=name, old=old, new=new)


def _object(
    old: msgspec.Struct | None,
    new: msgspec.Struct | None,
    name: str,
    contextual: bool,
    silent: Iterable[str] = (),
) -> list[ObjectDiff]:
    """Compare two structs of the same type. The result is empty if they are equal."""
    if old == new:
        return []
    fields = _fields(_flat(old, silent), _flat(new, silent), contextual=contextual)
    objects = _inner(old, new, contextual, frozenset(silent))
    kind = _kind(old, new)
    if kind == EDITED and all(field.type == NONE for field in fields) and not objects:
        return []
    if not fields and not objects and kind != EDITED:
        # Adding or removing an empty block is a change, even though there is nothing to show.
        return [ObjectDiff(type=kind, name=name)]
    return [ObjectDiff(type=kind, name=name, fields=fields or None, objects=objects or None)]


def _inner(
    old: msgspec.Struct | None, new: msgspec.Struct | None, contextual: bool, silent: frozenset[str]
) -> list[ObjectDiff]:
    """Compare nested objects according to each field's type."""
    present = new if new is not None else old
    if present is None:
        return []
    kind = type(present)
    before = dict(_wire_fields(old)) if old is not None else {}
    after = dict(_wire_fields(new)) if new is not None else {}
    out: list[ObjectDiff] = []
    for wire in kind.__struct_encode_fields__:
        left, right = before.get(wire), after.get(wire)
        if wire in silent or left == right:
            continue
        name = _INNER_NAMES.get((kind, wire), wire)
        specimen = right if right else left
        out += _diff_function(specimen)(left, right, name, contextual)
    return out


def _diff_function(specimen: Any) -> Callable[[Any, Any, str, bool], list[ObjectDiff]]:
    if isinstance(specimen, msgspec.Struct):
        return _object
    if isinstance(specimen, list) and specimen:
        if isinstance(specimen[0], Service | ServiceCheck):
            return _diff_by_key
        if isinstance(specimen[0], msgspec.Struct):
            return _set
        if isinstance(specimen[0], str | int):
            return _strings
    if isinstance(specimen, dict) and any(isinstance(v, msgspec.Struct) for v in specimen.values()):
        return lambda left, right, name, context: _set(_values(left), _values(right), name, context)
    if isinstance(specimen, dict) and any(isinstance(v, dict | list) for v in specimen.values()):
        return _config
    return _no_diff


def _no_diff(_old: Any, _new: Any, _name: str, _contextual: bool) -> list[ObjectDiff]:
    return []


def _strings(
    old: Sequence[Any] | None, new: Sequence[Any] | None, name: str, contextual: bool
) -> list[ObjectDiff]:
    """Compare two unordered sets of strings."""
    before, after = {str(item) for item in old or []}, {str(item) for item in new or []}
    if before == after:
        return []
    fields = [
        field
        for item in sorted(before | after)
        if (
            field := _field(
                name, item if item in before else "", item if item in after else "", contextual
            )
        )
    ]
    fields.sort(key=lambda field: (field.old, field.new))
    removed, added = before - after, after - before
    kind = EDITED if removed and added else ADDED if added else DELETED
    return [ObjectDiff(type=kind, name=name, fields=fields)]


def _set(
    old: Sequence[Any] | None,
    new: Sequence[Any] | None,
    name: str,
    contextual: bool,
    silent: Iterable[str] = (),
) -> list[ObjectDiff]:
    """Compare two lists of unnamed structs, reporting only additions and deletions."""
    before, after = list(old or []), list(new or [])
    removed = [item for item in before if item not in after]
    added = [item for item in after if item not in before]
    if silent and len(removed) == 1 and len(added) == 1:
        return _object(removed[0], added[0], name, contextual, silent)
    parts = [_object(item, None, name, contextual, silent) for item in removed]
    parts += [_object(None, item, name, contextual, silent) for item in added]
    return sorted(_all(*parts), key=_order)


def _diff_by_key(
    old: Sequence[Any] | None,
    new: Sequence[Any] | None,
    name: str,
    contextual: bool,
    key: Callable[[Any], str] | None = None,
) -> list[ObjectDiff]:
    """Compare two lists of structs, treating those with the same key, by default their name, as edited."""
    key = key or _name
    waiting: dict[str, list[Any]] = {}
    for item in new or []:
        waiting.setdefault(key(item), []).append(item)
    parts: list[list[ObjectDiff]] = []
    unmatched: list[Any] = []
    for item in old or []:
        candidates = waiting.get(key(item), [])
        if item in candidates:
            candidates.remove(item)
        else:
            unmatched.append(item)
    for item in unmatched:
        candidates = waiting.get(key(item), [])
        parts.append(_object(item, candidates.pop(0) if candidates else None, name, contextual))
    parts += [_object(None, item, name, contextual) for rest in waiting.values() for item in rest]
    return sorted(_all(*parts), key=_order)


def _order(diff: ObjectDiff) -> tuple[str, str, list[tuple[str, str, str]]]:
    return diff.type, diff.name, [(f.name, f.old, f.new) for f in diff.fields or []]


def _config(
    old: dict[str, Any] | None, new: dict[str, Any] | None, name: str, contextual: bool
) -> list[ObjectDiff]:
    """Compare two free-form maps, flattened to paths: `args[0]`, `logging[0].type`, `labels[team]`."""
    before: Flat = {}
    after: Flat = {}
    _flatten(old or {}, "", before)
    _flatten(new or {}, "", after)
    fields = _fields(before, after, contextual=contextual)
    if all(field.type == NONE for field in fields):
        return []
    kind = ADDED if not before else DELETED if not after else EDITED
    return [ObjectDiff(type=kind, name=name, fields=fields)]


def _flatten(value: Any, path: str, out: Flat) -> None:
    if isinstance(value, dict):
        for key, item in value.items():
            _flatten(item, f"{path}[{key}]" if path else str(key), out)
    elif isinstance(value, list):
        for number, item in enumerate(value):
            _flatten(item, f"{path}[{number}]", out)
    elif value is None:
        out[path] = "nil"
    elif isinstance(value, str | int | float):
        out[path] = _text(value)
    else:
        out[path] = json.dumps(value, default=str)
