"""Keep what an earlier version of the CLI would drop from a stack, because it does not know about it.

Those versions register jobs one by one, and rewrite the whole record.
"""

from __future__ import annotations

import contextlib
import copy
from collections.abc import Mapping
from typing import Any

import msgspec

from nomadpy.models.calls import JobWrite
from nomadpy.models.image_pins import PIN_KEY, ImagePin, pins_of
from nomadpy.models.jobs.job import Job, find_group
from nomadpy.models.jobs.stack_meta import STACK_KEY, UPDATE_GROUP_KEY, is_converted
from nomadpy.models.stacks.history import ReleaseList, record_items, unknown_fields
from nomadpy.models.stacks.variables import RECORD_ITEM, RECORD_PREFIX, VERSION_ITEM
from nomadpy.runtime.errors import InvalidRequestError, NotFoundError
from nomadpy.server.access.variables.stored_items import stored_items
from nomadpy.server.applications.releases.record import RecordEditor, stack_jobs
from nomadpy.server.kernel.endpoint_base import Services

_FIELDS_OF_0_2 = frozenset(
    "releases paths attached origins volumes anonymous definitions protected_tasks unfinished written_mounts "
    "without_inputs project".split()
)
_FIELDS_OF_0_3 = _FIELDS_OF_0_2 | frozenset(
    "pins kept_pins left_mounts restoring_ns scaled findings backup_policies".split()
)


def with_kept_settings(services: Services, request: JobWrite) -> tuple[JobWrite, list[str]]:
    """Give a stack's job the pins and the update group that it omits. Returns a warning for each."""
    if not is_converted(request.job.get("Meta")):
        return request, []
    job = copy.deepcopy(request.job)
    namespace = job.get("Namespace") or request.options.namespace
    stored = services.core.snapshot().job(namespace, str(job.get("ID")))
    pins = _known_pins(services, namespace, job["Meta"][STACK_KEY], stored)
    warnings = []
    for group in filter(None, job.get("TaskGroups") or ()):
        before = find_group(stored, group.get("Name") or "")
        name = (before.meta or {}).get(UPDATE_GROUP_KEY) if before else None
        if name is not None and _add_meta(group, UPDATE_GROUP_KEY, name):
            warnings.append(
                f'group "{group["Name"]}" keeps its update group, but only `nomadpy up` 0.4.0 or later '
                "updates the members one at a time"
            )
        for task in filter(None, group.get("Tasks") or ()):
            pin = pins.get(task.get("Name") or "")
            if pin is None:
                continue
            image = str((task.get("Config") or {}).get("image"))
            _check_upload(task, image, pin)
            if image == (pin.upload or pin.tag) and _add_meta(task, PIN_KEY, pin.encode()):
                warnings.append(
                    f'task "{task["Name"]}" keeps the deployed image of {pin.tag}, {pin.label}; '
                    "to update it, run `nomadpy up -pull` with a current CLI"
                )
    return msgspec.structs.replace(request, job=job), warnings


def with_kept_fields(
    services: Services, namespace: str, path: str, items: dict[str, str]
) -> dict[str, str]:
    """Return the items to store for a write of a stack's record. Those of other variables stay as they are."""
    if not path.startswith(RECORD_PREFIX):
        return items
    stack = path.removeprefix(RECORD_PREFIX)
    if VERSION_ITEM in items or RECORD_ITEM not in items or "/" in stack:
        return items
    state = services.core.snapshot()
    tasks = {
        task.name
        for job in stack_jobs(state, namespace, stack)
        for group in job.task_groups or ()
        for task in group.tasks or ()
    }
    # A damaged record can be overwritten.
    with contextlib.suppress(msgspec.DecodeError, RecursionError, NotFoundError):
        return merged_record(stored_items(state, services.keyring, namespace, path), items, tasks)
    return items


def merged_record(
    stored: Mapping[str, str], written: dict[str, str], tasks: set[str]
) -> dict[str, str]:
    """Restore the fields that the writer cannot have dropped on purpose. tasks: those that are deployed. Pure."""
    old = msgspec.json.decode(stored.get(RECORD_ITEM, "{}"), type=ReleaseList)
    new = msgspec.json.decode(written[RECORD_ITEM], type=ReleaseList)
    fields = unknown_fields(written, ReleaseList)
    images = {(entry.number, entry.time_ns): entry.images for entry in old.releases}
    stripped = [
        entry
        for entry in new.releases
        if images.get((entry.number, entry.time_ns)) and not entry.images
    ]
    kept_pins = {task: pin for task, pin in old.kept_pins.items() if task not in tasks}
    is_deploying = bool(new.releases) or "unfinished" in fields
    has_newer_fields = bool(new.pins or new.kept_pins or fields.keys() - _FIELDS_OF_0_2)
    is_0_2 = not has_newer_fields and bool(stripped or (kept_pins and is_deploying))
    known = _FIELDS_OF_0_2 if is_0_2 else _FIELDS_OF_0_3
    dropped = {
        name: value
        for name, value in unknown_fields(stored, ReleaseList).items()
        if name not in known
    }
    if not (is_0_2 or dropped):
        return written
    if is_0_2:
        new.pins = old.pins
        new.kept_pins = kept_pins
        for entry in stripped:
            entry.images = images[entry.number, entry.time_ns]
    return record_items(new, dropped | fields)


def _check_upload(task: dict[str, Any], image: str, pin: ImagePin) -> None:
    """An earlier CLI uploads whichever copy of a private image its machine has, which may be older than the data."""
    is_same_name = image.partition("@")[0] == pin.upload.partition("@")[0]
    writes_data = any(
        mount and not mount.get("ReadOnly") for mount in task.get("VolumeMounts") or ()
    )
    if (
        is_same_name
        and image != pin.upload
        and writes_data
        and PIN_KEY not in (task.get("Meta") or ())
    ):
        raise InvalidRequestError(
            f'task "{task["Name"]}" is pinned to {pin.tag} {pin.label}, but this version of the CLI would run '
            "another copy on its data; use nomadpy 0.4.0 or later, and add -pull to change the image"
        )


def _known_pins(
    services: Services, namespace: str, stack: str, stored: Job | None
) -> dict[str, ImagePin]:
    """A service that comes back after `down` gets the image that wrote its data."""
    if stored is not None:
        return {task.name: pin for task, pin in pins_of(stored)}
    try:
        return RecordEditor(services, namespace, stack).history.kept_pins
    except (InvalidRequestError, NotFoundError):
        return {}


def _add_meta(block: dict[str, Any], key: str, value: str) -> bool:
    if key in (block.get("Meta") or ()):
        return False
    block["Meta"] = {**(block.get("Meta") or {}), key: value}
    return True
