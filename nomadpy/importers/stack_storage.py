"""What an import knows about a stack's stored data, and what it decides to do with it.

A volume is never emptied. Replacing its contents creates the next generation, such as `shop-db--2`, and leaves the
previous one detached. `slug` produces two hyphens in a row only before a digest of six characters, so these names cannot
collide with others.
"""

import re
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Literal, NamedTuple, Protocol

from nomadpy.importers.compose_host import ComposeHost
from nomadpy.importers.service_inputs import Checkout, ProjectIdentity
from nomadpy.models.allocations.written_file import (
    WrittenFile,
)
from nomadpy.models.image_pins import ImagePin
from nomadpy.models.nodes.compose_project import ComposeData
from nomadpy.models.nodes.volume_contents import VolumeDigest

DATABASE_KEY = "nomadpy_sql_database"
"""The task meta key with a `DeclaredDatabase.label`."""
INCOMPLETE = "incomplete"
"""The origin of a volume whose seeding has not finished. Such a volume is never mounted."""
FROM_DOCKER = "docker"
FROM_HOST = "host:"
"""The start of the origin of a volume that was copied on a host; see `host_origin`."""
KEPT = "kept"
"""The baseline of a volume that the user has chosen to keep, whatever the local files hold."""


class Backing(NamedTuple):
    """What is behind a mount.

    kind: `volume` (source is its name), `host` (a path on the node), `files` (read-only files of the release), or
    `copy` (a writable directory in the allocation, which is deleted with it).
    """

    kind: Literal["volume", "host", "files", "copy"]
    source: str = ""
    read_only: bool = False


class Tree(NamedTuple):
    """A local directory or file. digest: "" if it is missing or empty. problem: why it cannot be uploaded, or "".

    secret: a file whose name suggests a key or passwords, or "".
    """

    digest: str = ""
    size_bytes: int = 0
    problem: str = ""
    secret: str = ""


class Seed(NamedTuple):
    """The first contents of a volume: a local directory with its digest, or a Docker volume for each instance."""

    origin: str
    path: str = ""
    docker_volumes: Sequence[str] = ()
    written: WrittenFile | None = None
    """The service's version of the file at `path`, which takes its place."""
    hosted: Sequence[ComposeData] = ()
    """Each instance's data on `StackStorage.source_host`."""
    file_name: str = ""
    """The name in the volume, if that data is a single file."""


class Uploader(Protocol):
    """Sends local files to the cluster's image store."""

    def scan(self, path: str) -> Tree:
        """Describe a directory or file."""

    def upload(self, path: str, *, encrypt: bool = False) -> str:
        """Return the reference of an image that contains it. An encrypted one is named by `mounted_files.name_for`."""


class Comparer(Protocol):
    """Reads both sides of a mounted directory or file that has a volume."""

    def local_contents(self, path: str) -> str:
        """Return its `TreeDigest.contents`, or "" if this machine lacks it or cannot read it."""

    def read_volume(self, name: str, max_bytes: int | None) -> VolumeDigest:
        """Return a volume's digests."""

    def is_edited(self, path: str, file: WrittenFile) -> bool:
        """Whether a local file differs both from the deployed one and from what the service has made of that."""


class Conflict(NamedTuple):
    """A mounted path whose local files cannot be deployed without the user's choice. reason: a predicate of the path."""

    path: str
    reason: str
    has_volume: bool = True


@dataclass
class Deployed:
    """A stack's current state in the cluster. The defaults describe a new stack."""

    volumes: frozenset[str] = frozenset()
    """The namespace's host volumes, without instance indexes."""
    attached: Mapping[str, str] = field(default_factory=dict)
    """The generation of each volume that is in use."""
    origins: Mapping[str, str] = field(default_factory=dict)
    """What each generation was seeded from."""
    baselines: Mapping[str, str] = field(default_factory=dict)
    """The local contents that each generation corresponds to; see compose/local_edits.py."""
    paths: Mapping[str, Backing] = field(default_factory=dict)
    """The recorded decision for each mounted directory."""
    mounts: Mapping[str, Mapping[str, Backing]] = field(default_factory=dict)
    """The current jobs' mounts, by task and container path."""
    has_record: bool = False
    reserved_mb: Mapping[str, int] = field(default_factory=dict)
    """The memory that each current task reserves."""
    limits_mb: Mapping[str, int] = field(default_factory=dict)
    """The `memory_hard_limit` of each current task."""
    references: Mapping[str, frozenset[str]] = field(default_factory=dict)
    """The runtime variables in each current task's environment, hostname and host paths."""
    host_names: frozenset[str] = frozenset()
    """The names that the current tasks add to /etc/hosts."""

    @property
    def has_moved_in(self) -> bool:
        """Whether its data was copied from a host. All of that arrives together, so whatever else it has is newer."""
        return any(origin.startswith(FROM_HOST) for origin in self.origins.values())

    def generation(self, volume: str) -> str:
        """Return the name under which a volume's current data is stored, or "" if it has none."""
        usable = [
            name
            for name in self.volumes
            if base_name(name) == volume and self.origins.get(name) != INCOMPLETE
        ]
        if self.attached.get(volume) in usable:
            return self.attached[volume]
        return max(usable, key=lambda name: (len(name), name), default="")


@dataclass
class PrivateValues:
    """Where one conversion puts the values from `.env`, `env_file` and the shell. Each set has job IDs."""

    hidden: set[str] = field(default_factory=set)
    """The jobs whose values become secrets."""

    jobs: set[str] = field(default_factory=set)
    """The jobs that turn out to have such values."""
    oversized: set[str] = field(default_factory=set)


class DeclaredDatabase(NamedTuple):
    """A project's `x-nomadpy-postgres`. The `tasks` get the URL of the SQL database `sql_name` as the variable `item`."""

    name: str
    sql_name: str
    item: str
    tasks: frozenset[str]

    @property
    def label(self) -> str:
        """Where the URL leads."""
        return f"{self.name}/{self.sql_name}"


@dataclass
class StackStorage:
    """The storage inputs and results of one conversion."""

    deployed: Deployed = field(default_factory=Deployed)
    is_live: bool = False
    """Whether the result is deployed, rather than written to job files."""
    map_host_dirs: bool = False
    reseed: frozenset[str] = frozenset()
    """The absolute paths and volume names whose contents the user wants replaced."""
    keep: frozenset[str] = frozenset()
    """The same, for those whose local files the user never wants deployed."""
    uploader: Uploader | None = None
    comparer: Comparer | None = None
    """None if the conversion ignores local edits."""
    creates_volumes: bool = True
    """Whether the token may use volumes that the files do not declare."""
    image_volumes: Callable[[str], Sequence[str] | None] = lambda _: None
    """Returns the VOLUME paths of a task's image, or None if they are unknown."""
    frozen_tasks: frozenset[str] = frozenset()
    """Tasks that get no new anonymous volumes, because that would replace a container that holds the data."""
    docker_volumes: Mapping[str, Sequence[str]] = field(default_factory=dict)
    """Docker Compose's volumes, one per instance, by name or by `SERVICE:PATH`."""
    copy_docker_volumes: bool = False
    can_build: bool = False
    """Whether the deployment may use this machine's Docker."""
    pending_items: Mapping[str, Collection[str]] = field(default_factory=dict)
    """The items that will be stored before the deployment, by their variable's path."""

    chosen: dict[str, str] = field(default_factory=dict)
    """The generation that each volume gets."""
    anonymous: dict[str, str] = field(default_factory=dict)
    """The task of each anonymous volume."""
    volume_paths: dict[str, set[str]] = field(default_factory=dict)
    """Where each task's image or service declares an anonymous volume, except under a tmpfs."""
    seeds: dict[str, Seed] = field(default_factory=dict)
    paths: dict[str, Backing] = field(default_factory=dict)
    replaced: set[str] = field(default_factory=set)
    """The volumes, host paths and `reseed` entries that are replaced at the user's request."""
    baselines: dict[str, str] = field(default_factory=dict)
    """The new values for `Deployed.baselines`."""
    edited: dict[str, str] = field(default_factory=dict)
    """The local path of each new generation that deploys an edit."""
    conflicts: dict[str, Conflict] = field(default_factory=dict)
    """By generation."""
    kept_paths: set[str] = field(default_factory=set)
    """The entries of `keep` that apply to a mount."""
    uninspected: dict[str, str] = field(default_factory=dict)
    """Why each task's image could not be checked for VOLUME paths."""
    uncopied: dict[str, Sequence[str]] = field(default_factory=dict)
    """The Docker volumes that could have seeded each new volume."""
    unprotected: list[tuple[str, str]] = field(default_factory=list)
    """The tasks and paths that should have an anonymous volume, but do not."""
    definitions: list[str] = field(default_factory=list)
    """A digest of the mounts in each file, before variables are substituted."""
    private_values: PrivateValues | None = None
    database: DeclaredDatabase | None = None
    project: ProjectIdentity | None = None
    checkouts: dict[str, Checkout] = field(default_factory=dict, repr=False)
    """By task."""
    compose_files: list[str] = field(default_factory=list)
    """The top-level files, relative to the project directory."""
    loaded_files: set[str] = field(default_factory=set)
    """Those, and the files that they extend or include."""
    kept: set[str] = field(default_factory=set)
    """The variables that only the running release has."""
    pins: Mapping[str, ImagePin] = field(default_factory=dict)
    """An input: the digests to run, by task."""
    pin_max_ages_s: dict[str, float] = field(default_factory=dict)
    """For each task whose `pull_policy` asks for it, how old its pin can be before its tag is resolved again."""
    shared_variables: dict[str, str] = field(default_factory=dict, repr=False)
    """The variables in the sections that belong to no service."""
    findings: set[str] = field(default_factory=set)
    """The keys of the report's findings."""
    written_files: Callable[[], Sequence[WrittenFile]] = tuple
    """Returns the mounted files that the deployed services have changed."""
    overwritten: dict[str, WrittenFile] = field(default_factory=dict)
    """The written files that `reseed` replaces before any volume has them, by local path."""
    unmovable: dict[str, WrittenFile] = field(default_factory=dict)
    """The written files whose content cannot be fetched, by local path."""
    whole_gpu_tasks: frozenset[str] = frozenset()
    """An input: the deployed tasks that do not share their GPUs. A change would replace them."""
    empty_volumes: set[str] = field(default_factory=set)
    """The keys of the new volumes and writable mounts that are not copied from a host; see `ComposeHost.data_for`."""
    equivalents: dict[str, str] = field(default_factory=dict)
    """For those of them that need no copy if the host has the same: the host path that is mounted, or the local file's SHA-256."""
    source_host: ComposeHost | None = None
    """An input: the host whose data fills the volumes."""
    claimed: dict[str, Sequence[ComposeData]] = field(default_factory=dict)
    """That host's data which the stack gets or already has, by generation or local path."""

    def volume(
        self, name: str, seed: Seed | None = None, *, replace: bool = False, renew: bool = False
    ) -> str:
        """Return the generation to mount. A new one is filled from `seed`.

        replace: start a new generation at the user's request. renew: start one because the current one has no data.
        """
        if name not in self.chosen:
            current = self.deployed.generation(name)
            if replace or name in self.reseed:
                self.replaced.add(name)
            elif current and not renew:
                return self.chosen.setdefault(name, current)
            # Earlier numbers may be free again, but `Deployed.generation` takes the highest for the newest.
            numbers = [
                int(other.removeprefix(name).removeprefix("--") or 1)
                for other in self.deployed.volumes
                if base_name(other) == name
            ]
            self.chosen[name] = f"{name}--{max(numbers) + 1}" if numbers else name
            if seed is not None:
                self.seeds[self.chosen[name]] = seed
        return self.chosen[name]

    def docker_volume(self, name: str, key: str, *, place: str = "") -> str:
        """Like `volume`, for one that Docker Compose would keep under `key`. place: where a service mounts it."""
        keys = [key, place] if place else [key]
        hosted = self.source_host.data_for(keys) if self.source_host else []
        if hosted and hosted[0].kind != "file":
            return self.copied_volume(name, Seed(FROM_HOST, hosted=hosted))
        local, current = self.docker_volumes.get(key), self.deployed.generation(name)
        if local and self.copy_docker_volumes:
            return self.copied_volume(name, Seed(FROM_DOCKER, docker_volumes=local))
        if not current:
            self.empty_volumes.update(keys)
        if local and not current:
            self.uncopied[name] = local
        return self.volume(name)

    def copied_volume(self, name: str, seed: Seed, *, replace: bool = False) -> str:
        """Like `volume`, for data from Docker Compose. Repeating the command must not bring stale data back."""
        is_copied = is_copy(self.deployed.origins.get(self.deployed.generation(name), ""))
        is_settled = is_copied or bool(seed.hosted and self.deployed.has_moved_in)
        generation = self.volume(name, seed, replace=replace or not is_settled)
        if seed.hosted and (is_copied or self.seeds.get(generation) == seed):
            self.claimed.setdefault(generation, seed.hosted)
        return generation


def is_copy(origin: str) -> bool:
    """Whether a volume with this origin started with data from Docker Compose."""
    return origin == FROM_DOCKER or origin.startswith(FROM_HOST)


def host_origin(sources: Sequence[ComposeData]) -> str:
    """Return an origin that reveals whether the data has changed since it was copied."""
    return f"{FROM_HOST}{max(data.change_time for data in sources)}"


def base_name(volume: str) -> str:
    """Return a volume's name without its generation and instance index."""
    return re.sub(r"(--\d{1,5})?(\[\d+\])?$", "", volume, count=1)
