"""A stack's numbered releases, in the form that servers edit and that a record holds before log format 16."""

import hashlib
import json
from collections.abc import Collection, Mapping, Sequence
from typing import Any, Protocol

import msgspec
from msgspec.structs import replace

from nomadpy.models.image_pins import PIN_KEY, ImagePin, decode_pin, pin_of
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.task import Task
from nomadpy.models.stacks.variables import (
    KEPT_IMAGES_ITEM,
    RECORD_ITEM,
    RECORD_VERSION,
    VERSION_ITEM,
)

Row = dict[str, Any]

SUBMITTED = "submitted"
DEPLOYED = "deployed"
FAILED = "failed"
ROLLED_BACK = "rolled back"
SUPERSEDED = "superseded"
_MAX_VARIABLE_BYTES = 64 * 1024
MAX_RELEASES = 10
_MAX_REMARKS = 4


_NOT_SPECIFICATION = frozenset(
    "Stop Status StatusDescription Stable Version VersionTag SubmitTime CreateIndex ModifyIndex "
    "JobModifyIndex NomadTokenID ManualChange".split()
)


class JobRelease(msgspec.Struct, frozen=True, array_like=True):
    """A job in a release. `digest` also identifies the versions that scaling or a rollback derives from it."""

    job_modify_index: int
    digest: str


class Release(msgspec.Struct, omit_defaults=True):
    """The jobs of a stack after one deployment. images: each pinned task's key in `Record.pins`."""

    number: int
    time_ns: int
    status: str
    description: str
    jobs: dict[str, JobRelease]
    images: dict[str, str] = {}


class HasReleases(Protocol):
    """The part of a record that this module maintains."""

    releases: list[Release]
    pins: dict[str, ImagePin]
    kept_pins: dict[str, ImagePin]


def digest(job: Row) -> str:
    """Identify a stored job's specification, apart from its counts and its deployments for changed variables."""
    specification = {key: value for key, value in job.items() if key not in _NOT_SPECIFICATION}
    specification["TaskGroups"] = [
        {key: value for key, value in group.items() if key != "InputsVersion"}
        | {"Count": 0, "Scaling": _scaling_limits(group.get("Scaling") or {})}
        | ({"Tasks": list(map(_with_plain_pin, group["Tasks"]))} if group.get("Tasks") else {})
        for group in job.get("TaskGroups") or ()
    ]
    return hashlib.sha256(json.dumps(specification, sort_keys=True).encode()).hexdigest()[:12]


def job_document(job: Job) -> Row:
    """Return a job as the API's clients see it."""
    document: Row = msgspec.json.decode(msgspec.json.encode(job))
    return document


def job_digest(job: Job) -> str:
    """See `digest`."""
    return digest(job_document(job))


def same_jobs(first: dict[str, JobRelease], second: dict[str, JobRelease]) -> bool:
    """Whether two releases have the same jobs with the same specifications."""
    return first.keys() == second.keys() and not _changed(first, second)


def add_release(
    record: HasReleases,
    jobs: list[Row],
    now_ns: int,
    description: str = "",
    *,
    may_repeat: bool = False,
    changed: Collection[str] | None = None,
) -> None:
    """Append a release, if it differs from the last one or `may_repeat`. The last good release is never dropped.

    changed: the jobs that differ from what runs, if that may not be the last release.
    """
    entries = {job["ID"]: JobRelease(job["JobModifyIndex"], digest(job)) for job in jobs}
    last = record.releases[-1] if record.releases else Release(0, 0, "", "", {})
    images = _record_pins(record, jobs)
    if same_jobs(last.jobs, entries) and not may_repeat:
        last.images = images
        return
    if changed is None:
        changed = _changed(last.jobs, entries)
    parts = {
        "added": sorted(entries.keys() - last.jobs.keys()),
        "changed": sorted(last.jobs.keys() & changed),
        "removed": sorted(last.jobs.keys() - entries.keys()),
    }
    summary = "; ".join(
        f"{verb} {', '.join(ids) if len(ids) <= 4 else f'{len(ids)} jobs'}"
        for verb, ids in parts.items()
        if ids
    )
    summary = (
        f"retry of {last.number}" if same_jobs(last.jobs, entries) else summary or "no changes"
    )
    record.releases.append(
        Release(last.number + 1, now_ns, SUBMITTED, description or summary, entries, images)
    )
    if len(record.releases) > MAX_RELEASES:
        drop_oldest_release(record)


def add_remark(release: Release, remark: str) -> None:
    """Add a clause to a release's description, unless it is there. Only the first clause and the latest few are kept."""
    first, *later = clauses = release.description.split("; ")
    if remark not in clauses:
        release.description = "; ".join([first, *[*later, remark][-_MAX_REMARKS:]])


def abandon_after(record: HasReleases, number: int) -> None:
    """Mark the releases that a rollback to this one leaves behind."""
    target = next((release for release in record.releases if release.number == number), None)
    if target is None:
        return
    for release in record.releases:
        is_later = release.number > number and not same_jobs(release.jobs, target.jobs)
        if is_later and release.status != FAILED:
            release.status = ROLLED_BACK


def drop_oldest_release(record: HasReleases) -> None:
    """Keep the last good release, which a rollback needs, unless the newest would have to go instead."""
    good = [release for release in record.releases if release.status == DEPLOYED]
    del record.releases[1 if len(record.releases) > 2 and good == record.releases[:1] else 0]


def kept_images(record: HasReleases, passed: Sequence[Release] = ()) -> list[str]:
    """Return the references of the images that a rollback or a returning service may need.

    Those are the images of the last two good releases, and of up to two later ones whose result nobody has recorded.
    The last of the `passed` releases keeps its images too, because a revert skips those without that verdict.
    """
    chosen: dict[str, list[dict[str, str]]] = {DEPLOYED: [], SUBMITTED: []}
    releases = list(passed[-1:])
    for release in reversed(record.releases):
        # A rollback repeats an earlier release, and the two count as one.
        jobs = {name: job.digest for name, job in release.jobs.items()}
        peers = chosen.get(release.status)
        if peers is not None and jobs not in peers and max(len(peers), len(chosen[DEPLOYED])) < 2:
            peers.append(jobs)
            releases.append(release)
    keys = {key for release in releases for key in release.images.values()}
    pins = [*record.kept_pins.values(), *(record.pins[key] for key in keys & record.pins.keys())]
    return sorted({pin.reference for pin in pins if not pin.no_copy})


def record_items(record: HasReleases, other_fields: Mapping[str, Any]) -> dict[str, str]:
    """Encode a record with the fields that its type lacks. Drops the oldest releases if a large stack's would not fit."""
    while True:
        used = {key for release in record.releases for key in release.images.values()}
        record.pins = {key: pin for key, pin in record.pins.items() if key in used}
        fields = {**other_fields, **msgspec.to_builtins(record, order="deterministic")}
        items = {
            RECORD_ITEM: msgspec.json.encode(fields, order="deterministic").decode(),
            VERSION_ITEM: str(RECORD_VERSION),
        }
        if references := kept_images(record):
            items[KEPT_IMAGES_ITEM] = " ".join(references)
        size = sum(len(f"{name}{value}".encode()) for name, value in items.items())
        if size <= _MAX_VARIABLE_BYTES or not record.releases:
            return items
        drop_oldest_release(record)


def unknown_fields(items: Mapping[str, str], kind: type[msgspec.Struct]) -> Row:
    """Return the fields of a stored record that `kind` lacks. Raises msgspec.DecodeError."""
    fields = msgspec.json.decode(items.get(RECORD_ITEM, "{}"), type=Row)
    return {name: value for name, value in fields.items() if name not in kind.__struct_fields__}


def _record_pins(record: HasReleases, jobs: list[Row]) -> dict[str, str]:
    """Return the key of each task's pin. Whether the cluster keeps copies follows the newest release."""
    tasks = [
        Task(name=task["Name"], driver=task["Driver"], config=task["Config"], meta=task["Meta"])
        for job in jobs
        for group in job.get("TaskGroups") or ()
        for task in group.get("Tasks") or ()
        if PIN_KEY in (task.get("Meta") or ())
    ]
    pins = {task.name: pin for task in tasks if (pin := pin_of(task))}
    record.pins |= {
        pin.key: ImagePin(tag=pin.tag, digest=pin.digest, created=pin.created)
        for pin in pins.values()
    }
    if pins:
        no_copy = all(pin.no_copy for pin in pins.values())
        record.pins = {key: replace(pin, no_copy=no_copy) for key, pin in record.pins.items()}
    return {task: pin.key for task, pin in pins.items()}


def _with_plain_pin(task: Row) -> Row:
    """Only a pin's digest belongs to a release. Pinning the image that a release already runs does not start another."""
    meta = dict(task.get("Meta") or {})
    if (pin := decode_pin(meta.pop(PIN_KEY, ""))) is None:
        return task
    return task | {"Meta": (meta or None) if pin.adopted else meta | {PIN_KEY: pin.digest}}


def _changed(old: dict[str, JobRelease], new: dict[str, JobRelease]) -> list[str]:
    return sorted(job_id for job_id in old.keys() & new if old[job_id].digest != new[job_id].digest)


def _scaling_limits(scaling: Row) -> list[Any]:
    return [scaling.get(key) for key in ("Min", "Max", "Enabled", "Policy")]


class ReleaseList(msgspec.Struct, omit_defaults=True):
    """The part of a record that the servers read."""

    releases: list[Release] = []
    pins: dict[str, ImagePin] = {}
    kept_pins: dict[str, ImagePin] = {}
