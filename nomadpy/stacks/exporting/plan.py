"""Decide what an export contains, in which order it is captured, and what it leaves out. Pure."""

import itertools
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import NamedTuple

from nomadpy.api_client.errors import CliError
from nomadpy.api_client.views import views
from nomadpy.importers.model import slug
from nomadpy.importers.stack_storage import base_name
from nomadpy.jobspec.data_mounts import DataMount, data_mounts, unmanaged_data
from nomadpy.jobspec.host_paths import why_not_data
from nomadpy.jobspec.validation.hazards import has_database_volume
from nomadpy.models.allocations.written_file import WrittenFile
from nomadpy.models.image_pins import pins_of
from nomadpy.models.nodes.host_volume import HostVolumeStub, index_of
from nomadpy.runtime.printable import one_line
from nomadpy.stacks.deployed import StackState, volume_sources
from nomadpy.stacks.stopping import stop_order

_OF_PREVIEW = re.compile(r"-pv[0-9a-f]{8}-")


class Part(NamedTuple):
    """One archive, of a volume or of a file that a service wrote.

    name: unique, and safe in paths and shell commands. mounts: none if Docker Compose has no place for it.
    file_name: the one file in it, if that is mounted alone.
    """

    name: str
    mounts: Sequence[DataMount]
    volume: HostVolumeStub | None = None
    written: WrittenFile | None = None
    file_name: str = ""


class ExportPlan(NamedTuple):
    """captures: in order, the volumes that one node copies at one moment. services: each task's name in the Compose file.

    images: by task, the version that wrote its data. single_tasks: those of which only the first instance can start.
    omissions: what the export does not cover. notes: what else differs.
    """

    stack: str
    captures: Sequence[Sequence[Part]]
    files: Sequence[Part]
    services: Mapping[str, str]
    images: Mapping[str, str]
    single_tasks: Collection[str]
    is_running: bool
    omissions: Sequence[str]
    notes: Sequence[str]

    @property
    def parts(self) -> list[Part]:
        """Every archive."""
        return [*itertools.chain(*self.captures), *self.files]


WRITTEN_FILE = "file"
"""The name of a written file in its archive."""


def plan_export(
    state: StackState, written: Sequence[WrittenFile], service_names: Collection[str] = ()
) -> ExportPlan:
    """written: newest first. service_names: those in the user's Compose files, if known. Raises CliError."""
    mounts = _mounts(state)
    by_task = {slug(name): name for name in service_names}
    # The file that Docker Compose reads must not name a service that the project has dropped.
    deployed = {mount.task for job in state.specs for mount in data_mounts(job)}
    dropped = {m.task for m in mounts if state.jobs and m.task not in {*deployed, *by_task}}
    taken: set[str] = set()
    volumes, single_tasks, notes = _volume_parts(state, mounts, dropped, taken)
    files = _file_parts(state, written, mounts, taken, notes)
    if not (volumes or files):
        raise CliError(
            one_line(
                f'Stack "{state.name}" has no volumes or written files in namespace "{state.namespace}". '
                "To list the stacks and volumes, run `nomadpy stack ls` and `nomadpy volume status`."
            )
        )
    tasks = sorted({mount.task for part in (*volumes, *files) for mount in part.mounts})
    if unknown := [task for task in tasks if task not in by_task]:
        notes.append(
            f"The current directory's Compose file does not have these services: {', '.join(unknown)}. "
            "If yours spells them differently, correct them in compose.override.yaml."
        )
    pins = state.record.kept_pins | {
        task.name: pin for job in state.specs for task, pin in pins_of(job)
    }
    return ExportPlan(
        stack=state.name,
        captures=_capture_order(state, volumes),
        files=files,
        services={task: by_task.get(task, task) for task in tasks},
        images={t: pin.origin for t, pin in pins.items() if t in tasks and pin.has_registry_digest},
        single_tasks=single_tasks,
        is_running=any(job.status != "dead" for job in state.specs),
        omissions=list(dict.fromkeys(_omissions(state, mounts))),
        notes=notes,
    )


def _mounts(state: StackState) -> list[DataMount]:
    """Return the mounts of the jobs, and those that `down` recorded for the others."""
    left = (*state.record.left_mounts.items(), *state.record.left_readers.items())
    mounts = [mount for job in state.specs for mount in data_mounts(job)]
    return mounts + [
        mount for job_id, listed in left if job_id not in state.jobs for mount in listed
    ]


def _volume_parts(
    state: StackState, mounts: Sequence[DataMount], dropped: Collection[str], taken: set[str]
) -> tuple[list[Part], set[str], list[str]]:
    """Return the parts, the tasks whose instances have volumes of their own, and notes."""
    listed = sorted(
        views(HostVolumeStub, state.volumes), key=lambda v: (index_of(v.name), v.create_index)
    )
    file_volumes = {
        backing.source for key, backing in state.record.paths.items() if key.startswith("file:")
    }
    parts = []
    single_tasks: set[str] = set()
    notes = []
    for source in sorted({mount.source for mount in mounts if mount.kind == "volume"}):
        own = [
            m for m in mounts if (m.kind, m.source) == ("volume", source) and m.task not in dropped
        ]
        file_name = own[0].subpath if own and base_name(source) in file_volumes else ""
        instances = [volume for volume in listed if volume.name.partition("[")[0] == source]
        group = [
            Part(_unique(volume.name, taken), () if position else own, volume, None, file_name)
            for position, volume in enumerate(instances)
        ]
        parts += group
        if own and len(group) > 1:
            single_tasks.update(mount.task for mount in own)
            notes.append(
                f"Docker Compose cannot give each instance of {own[0].task} its own data, so it starts one, with {group[0].name}."
            )
        notes += [f"No service mounts {part.name}.tar.gz." for part in group if not part.mounts]
    return parts, single_tasks, notes


def _file_parts(
    state: StackState,
    written: Sequence[WrittenFile],
    mounts: Sequence[DataMount],
    taken: set[str],
    notes: list[str],
) -> list[Part]:
    moved = {(mount.task, mount.target) for mount in mounts}
    copies = {
        (task, path)
        for task, backings in state.deployed().mounts.items()
        for path, backing in backings.items()
        if backing.kind == "files" and not backing.read_only
    }
    parts: dict[tuple[str, str], Part] = {}
    for file in written:
        place = file.task, file.path
        if place in moved or (state.jobs and place not in copies):
            continue
        if file.content is None:
            raise CliError(
                one_line(
                    f'Cannot export what "{file.task}" wrote to {file.path}: {file.problem or "it is too large"}. '
                    "To move it to a volume, run `nomadpy up` first."
                )
            )
        if (first := parts.get(place)) is None:
            mount = DataMount(file.task, file.path, "host", "", read_only=False)
            name = _unique(f"{state.name}-{file.task}-{file.path}", taken)
            parts[place] = Part(name, [mount], None, file, WRITTEN_FILE)
        elif first.written and first.written.content != file.content:
            notes.append(
                f"The instances of {file.task} differ in {file.path}. The export has one version."
            )
    return list(parts.values())


def _unique(name: str, taken: set[str]) -> str:
    candidates = itertools.chain([slug(name)], (f"{slug(name)}-{n}" for n in itertools.count(2)))
    taken.add(chosen := next(candidate for candidate in candidates if candidate not in taken))
    return chosen


def _capture_order(state: StackState, parts: Sequence[Part]) -> list[list[Part]]:
    """As in a backup, databases and dependencies come first, so that a file that was saved before its row is never missing."""
    ranks: dict[str, tuple[bool, int]] = {}
    for depth, batch in enumerate(reversed(stop_order(state.specs))):
        for job in batch:
            rank = not has_database_volume(job), depth
            for source in (mount.source for mount in data_mounts(job) if not mount.read_only):
                ranks[source] = min(rank, ranks.get(source, rank))

    def node_of(part: Part) -> str:
        return part.volume.node_id if part.volume else ""

    def rank_of(part: Part) -> tuple[bool, int]:
        return ranks.get(part.volume.name.partition("[")[0] if part.volume else "", (True, 0))

    ordered = sorted(parts, key=lambda part: (rank_of(part), node_of(part)))
    return [list(group) for _, group in itertools.groupby(ordered, node_of)]


def _omissions(state: StackState, mounts: Sequence[DataMount]) -> Iterator[str]:
    names = {volume.name.partition("[")[0] for volume in views(HostVolumeStub, state.volumes)}
    sources = {mount.source for mount in mounts if mount.kind == "volume"}
    for source in sorted(sources - names):
        yield f'the volume "{source}", which is a CSI or static volume, or was deleted'
    for job in state.specs:
        yield from (f"{data} of {job.id}" for data in unmanaged_data(job))
    for job_id, listed in state.record.left_mounts.items():
        if job_id in state.jobs:
            continue
        for mount in listed:
            if mount.kind == "host" and not why_not_data(mount.source, mount.target):
                yield f"the host directory {mount.source} of {job_id}"
    record = state.record
    own = {*map(base_name, sources), *record.anonymous}.union(
        *record.volumes.values(), (backing.source for backing in record.paths.values())
    )
    requested = sources.union(*map(volume_sources, state.specs))
    for name in sorted(names - requested):
        has_prefix = name.startswith(f"{state.name}-") and not _OF_PREVIEW.search(name)
        is_related = base_name(name) in own or has_prefix
        if is_related and not name.endswith("-host-paths"):
            yield f'the volume "{name}", which the stack does not mount'
