"""Find the stored data that a plan would detach or discard."""

import contextlib
import json
import math
import posixpath
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.routes.lookups import find, readable
from nomadpy.api_client.routes.variables import read_items, write_items
from nomadpy.api_client.views import view, views
from nomadpy.importers.jobs.stack import JOB_FILE_KEY
from nomadpy.importers.model import identifier
from nomadpy.importers.stack_storage import Backing, StackStorage, base_name
from nomadpy.jobspec.children import is_parent
from nomadpy.jobspec.data_mounts import data_mounts, detached_mounts
from nomadpy.models.access.variable import Variable
from nomadpy.models.allocations.allocation import AllocationListStub
from nomadpy.models.allocations.written_file import WrittenFile, decode_saved
from nomadpy.models.jobs.job import Job
from nomadpy.models.jobs.preview import is_preview_job
from nomadpy.models.jobs.stack_meta import UNSAVED_DATA_EVENT, is_converted, unsaved_directories
from nomadpy.models.replies import JobPlanResponse
from nomadpy.models.stacks.variables import saved_path, saved_prefix
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.runtime.printable import one_line
from nomadpy.stacks.deployed import StackState, mounts_of
from nomadpy.stacks.jobs import job_tasks
from nomadpy.stacks.record import Record, WrittenMounts, mount_key
from nomadpy.stacks.release_files import imported_paths
from nomadpy.stacks.requests import Row, live_allocations
lazy from nomadpy.api_client.websocket import WebSocket

_EXEC_TIMEOUT_S = 20


class Detached(NamedTuple):
    """A volume or host path that a job stops mounting. Its data stays where it is."""

    job: str
    target: str
    backing: Backing

    def __str__(self) -> str:
        kind = "volume" if self.backing.kind == "volume" else "host path"
        return f'detaches the {kind} "{self.backing.source}" from {self.target}; its data is kept'


class Discarded(NamedTuple):
    """A directory or file with data that exists only in an allocation that is about to be replaced.

    alloc_id: "" for a file that the servers have saved. is_unmounted: its node found it, and no mount or image declares it.
    """

    job: str
    task: str
    target: str
    alloc_id: str
    is_file: bool = False
    is_unmounted: bool = False

    def __str__(self) -> str:
        if not self.alloc_id:
            return f"stops using what the service wrote to {self.target}"
        return f"deletes what allocation {self.alloc_id[:8]} wrote to {self.target}, which is not in a volume"


def detached(old: Job | Row, new: Job | Row | None) -> list[Detached]:
    """Return what `old` mounts and `new` does not. new: None if the job is removed."""
    old = view(Job, old)
    return [
        Detached(old.id, mount.target, Backing(mount.kind, mount.location, mount.read_only))
        for mount in detached_mounts(old, view(Job, new or {}))
    ]


def left_behind(state: StackState, new: Job) -> list[Detached]:
    """Return the data that a job had before `down`, and that `new` does not mount."""
    mounts = [] if new.id in state.jobs else state.record.left_mounts.get(new.id, [])
    return [
        Detached(new.id, mount.target, Backing(mount.kind, mount.location, mount.read_only))
        for mount in mounts
        if (mount.kind == "host" or mount.source in state.deployed().volumes)
        and all(mount.location != other.location for other in data_mounts(new))
    ]


def returns_to_earlier_data(loss: Detached, new: Job, versions: Sequence[Job]) -> bool:
    """Whether `new` mounts what an earlier version had at that path. Data that the user reseeded does not count."""
    earlier = {(mount.target, mount.location) for job in versions for mount in data_mounts(job)}
    return any(
        mount.target == loss.target
        and (mount.target, mount.location) in earlier
        and base_name(mount.location) != base_name(loss.backing.source)
        for mount in data_mounts(new)
    )


def was_edited(loss: Detached, old: Job, record: Record, storage: StackStorage) -> bool:
    """Whether the user rewrote or removed this very mount, as opposed to changing a variable or the set of files."""
    place = loss.target, loss.backing.source
    mounts = data_mounts(old) or record.left_mounts[old.id]
    task = next(mount.task for mount in mounts if (mount.target, mount.location) == place)
    checkout = storage.checkouts.get(task)
    if checkout is None:
        return True  # The service is gone from a job that it shared.
    new, key = checkout.mounts.get(loss.target), mount_key(task, *place)
    written = record.written_mounts.get(old.id, WrittenMounts(set(), {}))
    if key not in written.mounts:
        # Only whole files can be compared, so rule out the other causes.
        digests = record.definitions.get(old.id, [])
        is_anonymous = base_name(loss.backing.source) in record.anonymous
        return (
            bool(set(storage.definitions) - set(digests))
            and len(digests) in (0, len(storage.definitions))
            and not (new.has_variables if new else is_anonymous)
        )
    before = written.mounts[key]
    if (new and not written.files.issuperset(new.files)) or (
        before and not storage.loaded_files.issuperset(before.files)
    ):
        return False
    if before is None:
        return new is not None
    return all(mount.digest != before.digest for mount in checkout.mounts.values())


def remember_mounts(record: Record, old: Job, new: Job, storage: StackStorage) -> None:
    """Record how the mounts of `new` are written. Those of `old` stay, because a failed update returns to it."""
    written = record.written_mounts.pop(new.id, WrittenMounts(set(), {}))
    previous = {mount_key(mount.task, mount.target, mount.location) for mount in data_mounts(old)}
    mounts = {key: mount for key, mount in written.mounts.items() if key in previous}
    for mount in data_mounts(new):
        if checkout := storage.checkouts.get(mount.task):
            mounts[mount_key(mount.task, mount.target, mount.location)] = checkout.mounts.get(
                mount.target
            )
    if mounts:
        record.written_mounts[new.id] = WrittenMounts(storage.loaded_files, mounts)


def replaces_allocations(plan: JobPlanResponse | Row) -> bool:
    """Whether a job's plan replaces running tasks, now or after its dependencies are ready."""
    plan = view(JobPlanResponse, plan)
    updates = ((plan.annotations and plan.annotations.desired_tg_updates) or {}).values()
    groups = (plan.diff and plan.diff.task_groups) or ()
    tasks = (task for group in groups for task in group.tasks or ())
    return any(update.destructive_update or update.canary for update in updates) or any(
        "destroy" in note for task in tasks for note in task.annotations or ()
    )


def discarded(
    client: Client,
    state: StackState,
    old: Job | Row,
    storage: StackStorage | None,
    new: Job | None = None,
) -> list[Discarded]:
    """Return the data that replacing a job's allocations deletes. What cannot be inspected counts as data.

    storage: that of the next release, which knows where the images have volumes. new: None if the job is removed.
    """
    old = view(Job, old)
    exposed = list(_outside_volumes(state, old, storage))
    allocs = live_allocations(client, state.namespace, old.id) if exposed else []
    losses = []
    for alloc in views(AllocationListStub, allocs):
        for task, target, copy in exposed:
            loss = Discarded(old.id, task, target, alloc.id)
            with contextlib.suppress(CliError, OSError):
                if _is_unchanged(client, old, loss, copy) if copy else _is_empty(client, old, loss):
                    continue
            losses.append(loss)
    seeded = [seed.written for seed in (storage.seeds.values() if storage else ()) if seed.written]
    kept = _writable_copies(new or Job()) | {(file.task, file.path) for file in seeded}
    mounted = _writable_copies(old)
    losses += [
        Discarded(old.id, file.task, file.path, file.alloc_id if file.problem else "", is_file=True)
        for file in (written_files(client, state, [old]) if mounted else ())
        if (file.task, file.path) in (mounted if file.problem else mounted - kept)
        and all(file.content != other.content for other in seeded)
    ]
    return list(dict.fromkeys(losses))


def written_files(client: Client, state: StackState, jobs: Sequence[Job]) -> list[WrittenFile]:
    """Return a stack's saved files, and the unsaved ones of `jobs`, newest first. Raises CliError.

    Only running instances can contribute several versions of one file.
    """
    # Nodes come first, because they save a file before they stop listing it.
    indexed = [pair for job in jobs for pair in _unsaved_files(client, job)]
    for variable in _saved_variables(client, state):
        try:
            if items := read_items(client, variable.path, state.namespace):
                indexed.append((variable.modify_index, decode_saved(variable.path, items)))
        except InvalidRequestError as error:
            raise CliError(error.message) from error
    files, seen = [], set()
    for index, file in sorted(indexed, key=lambda pair: -pair[0]):
        if index == math.inf or (file.task, file.path) not in seen:
            seen.add((file.task, file.path))
            files.append(file)
    return files


def _saved_variables(client: Client, state: StackState) -> list[Variable]:
    rows = readable(client, "/v1/vars", namespace=state.namespace, prefix=saved_prefix(state.name))
    return views(Variable, rows or ())


def _writable_copies(job: Job) -> set[tuple[str, str]]:
    return {
        (task.name, path)
        for _, task in (() if JOB_FILE_KEY in (job.meta or {}) else job_tasks(job))
        for path in (task.config or {}).get("writable_copies") or ()
    }


def _unsaved_files(client: Client, job: Job) -> Iterator[tuple[float, WrittenFile]]:
    """Yield each with the index at which its allocation ended."""
    if not (mounted := _writable_copies(job)):
        return
    rows = find(client, f"/v1/job/{escaped(job.id)}/allocations", job.namespace) or ()
    for alloc in views(AllocationListStub, rows):
        is_live = alloc.client_status in ("pending", "running") and alloc.desired_status == "run"
        if not is_live and alloc.job_version != job.version and not job.stop:
            continue
        try:
            path = f"/v1/client/allocation/{alloc.id}/written-files"
            files = views(WrittenFile, find(client, path, job.namespace) or ())
        except CliError as error:
            unknown = mounted if is_live and alloc.client_status == "running" else ()
            files = [WrittenFile(task=t, path=p, problem=str(error)) for t, p in sorted(unknown)]
            client.warn(f"Cannot check whether {job.id} has changed its mounted files. {error}")
        for file in (file for file in files if (file.task, file.path) in mounted):
            yield math.inf if is_live else alloc.modify_index, replace(file, alloc_id=alloc.id)


def check_files_are_saved(client: Client, state: StackState, job: Job) -> list[WrittenFile]:
    """Return the files that a job has written. Raises CliError if stopping its instances would discard one."""
    mounted = _writable_copies(job)
    files = written_files(client, state, [job]) if mounted else []
    for file in (file for file in files if file.problem):
        raise CliError(
            one_line(
                f'No changes were made: what "{file.task}" wrote to {file.path} is not saved: {file.problem}.'
            )
            + " To move it to a volume, run `nomadpy stack redeploy` or `nomadpy up` first."
        )
    return [file for file in files if (file.task, file.path) in mounted]


def delete_moved_files(client: Client, state: StackState, jobs: Sequence[Job]) -> None:
    """Delete the saved files that `jobs` now mount from volumes. A failure is a warning."""
    moved = {
        saved_path(state.name, task.name, block["target"])
        for job in jobs
        for _, task in (() if JOB_FILE_KEY in (job.meta or {}) else job_tasks(job))
        for block in (task.config or {}).get("volume_subpath") or ()
    }
    try:
        for variable in _saved_variables(client, state) if moved else ():
            if variable.path in moved:
                write_items(client, variable.path, {}, state.namespace)
    except CliError as error:
        client.warn(str(error))


def unsaved_data(allocs: Sequence[AllocationListStub]) -> list[str]:
    """Return what the nodes last reported about each task's data outside its volumes."""
    return list({task: text for (_, task), text in _unsaved_data_reports(allocs).items()}.values())


def unmounted_data(client: Client, job: Job | Row) -> list[Discarded]:
    """Return the data that nodes have found outside the volumes of a job's containers. A preview's is disposable."""
    job = view(Job, job)
    if not is_converted(job.meta) or is_parent(job) or is_preview_job(job.id):
        return []
    allocs = views(AllocationListStub, live_allocations(client, job.namespace, job.id))
    return [
        Discarded(job.id, task, directory, alloc_id, is_unmounted=True)
        for (alloc_id, task), text in _unsaved_data_reports(allocs).items()
        for directory in unsaved_directories(text)
    ]


def _unsaved_data_reports(allocs: Sequence[AllocationListStub]) -> dict[tuple[str, str], str]:
    return {
        (alloc.id, task): event.display_message
        for alloc in allocs
        for task, state in (alloc.task_states or {}).items()
        for event in state.events or ()
        if event.type == UNSAVED_DATA_EVENT and alloc.desired_status == "run"
    }


def _outside_volumes(
    state: StackState, old: Job, storage: StackStorage | None
) -> Iterator[tuple[str, str, str]]:
    """Yield each task and container path, with its directory in the allocation if it has one."""
    if JOB_FILE_KEY in (old.meta or {}):
        return
    for task, mounts in mounts_of(old).items():
        yield from (
            (task, path, backing.source)
            for path, backing in mounts.items()
            if backing.kind == "copy"
        )
        if storage is not None and task not in state.record.protected_tasks:
            paths = storage.volume_paths.get(task, set())
            yield from ((task, path, "") for path in sorted(paths - mounts.keys()))


def _is_unchanged(client: Client, job: Job, loss: Discarded, directory: str) -> bool:
    """Whether every file in a copied directory is as it was uploaded."""
    uploaded: dict[str, str] = {}
    for path in imported_paths(job):
        uploaded |= read_items(client, path, job.namespace)

    def query(relative: str) -> dict[str, str]:
        return {"namespace": job.namespace, "path": f"{loss.task}/{directory}/{relative}"}

    pending = [""]
    while pending:
        parent = pending.pop()
        for entry in client.get(f"/v1/client/fs/ls/{loss.alloc_id}", query(parent)) or ():
            name = posixpath.join(parent, entry["Name"])
            if entry["IsDir"]:
                pending.append(name)
                continue
            content = uploaded.get(identifier(f"file{posixpath.join(loss.target, name)}"))
            if content is None or len(content.encode()) != entry["Size"]:
                return False
            response = client.raw("GET", f"/v1/client/fs/cat/{loss.alloc_id}", query=query(name))
            if response.body != content.encode():
                return False
    return True


def _is_empty(client: Client, job: Job, loss: Discarded) -> bool:
    command = json.dumps(["ls", "-A", f"{loss.target}/"])
    query = {"namespace": job.namespace, "task": loss.task, "command": command, "tty": False}
    target = client.target(f"/v1/client/allocation/{loss.alloc_id}/exec", query)
    with client.open_socket() as connection:
        session = WebSocket(connection, client.host, target, client.settings.token)
        connection.settimeout(_EXEC_TIMEOUT_S)
        while isinstance(text := session.receive(), str):
            message = json.loads(text)
            if (message.get("stdout") or {}).get("data"):
                return False
            if message.get("exited"):
                return not (message.get("result") or {}).get("exit_code")
    return False
