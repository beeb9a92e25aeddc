"""Decide what backs each bind mount: a volume, files of the release, or a path on the node.

A directory keeps its kind of backing until the user asks for another. local_edits.py decides when its volume is replaced.
"""

import hashlib
import os.path
import posixpath
import re
import shlex
from functools import partial
from typing import NamedTuple

from nomadpy.importers.compose.local_edits import judge
from nomadpy.importers.compose.project import Project
from nomadpy.importers.compose_host import mount_place
from nomadpy.importers.docker import NEEDS_VOLUMES
from nomadpy.importers.inputs import Inputs
from nomadpy.importers.model import File, Mount, Secret, identifier, slug
from nomadpy.importers.report import NOT_TAKEN
from nomadpy.importers.source import Field
from nomadpy.importers.stack_storage import (
    FROM_HOST,
    KEPT,
    Backing,
    Conflict,
    Seed,
    Tree,
    base_name,
    is_copy,
)
from nomadpy.importers.target import ENCRYPTED_MOUNTS
from nomadpy.jobspec.host_paths import why_not_data
from nomadpy.models.allocations.written_file import MAX_SAVED_BYTES
from nomadpy.pki import mounted_files
from nomadpy.runtime.archives.tree_digest import EMPTY_CONTENTS

__all__ = ["MAX_CARRIED_BYTES", "MAX_COPIED_BYTES"]

MAX_CARRIED_BYTES = 16 * 1024
"""A mounted file up to this size is stored in a variable."""
MAX_COPIED_BYTES = 32 * 1024
"""The same for a read-only project directory, with Compose's semantics."""
PLACEHOLDERS = frozenset((".gitkeep", ".keep", ".gitignore"))
"""Files that only keep an empty directory in git."""
_VARIABLE_BUDGET_BYTES = 40 * 1024
"""Leaves room in a service's variable for base64 and for its secrets. Further files go to the image store."""
_CLOCK_FILES = ("/etc/localtime", "/etc/timezone")
_DATA_NAME = re.compile(r".*\.(db3?|sqlite3?|rdb|log)|acme\.json")
_CONFIG_NAME = re.compile(r".*\.(conf|cfg|cnf|css|env|html|ini|js|php|py|sh|sql|toml|xml|ya?ml)")


class Use(NamedTuple):
    """A bind mount in any of the project's services, including inactive ones. path: absolute."""

    task: str
    path: str
    target: str
    read_only: bool


class Bind:
    """One bind mount of a task. used_bytes: the size of the files that its variable already holds."""

    def __init__(
        self,
        project: Project,
        entry: Field,
        mount: Mount,
        *,
        uses: list[Use],
        used_bytes: int,
    ) -> None:
        self._project, self._inputs, self._storage = project, project.inputs, project.storage
        self._entry, self._mount, self._all_uses = entry, mount, uses
        self._path = project.path(mount.source, entry)
        self._absolute = os.path.abspath(self._path)
        self._uses = [use for use in uses if use.path == self._absolute]
        self._is_written = not mount.read_only or not all(use.read_only for use in self._uses)
        deployed = (self._deployed(use.task, use.target) for use in self._uses)
        self._running = list(filter(None, deployed))
        self._remaining_bytes = _VARIABLE_BUDGET_BYTES - used_bytes
        relative = os.path.relpath(self._path, project.folder)
        # An absolute path into the project, such as ${PWD}/data, is mapped like ./data.
        is_mapped = self._storage.map_host_dirs or relative in self._storage.deployed.paths
        is_mapped &= mount.source.startswith("/")
        self._in_project = self._inputs.compose_semantics and (
            mount.source.startswith(".")
            or (is_mapped and not relative.startswith("..") and not self._why_not_data())
        )
        self._key = relative if self._in_project else posixpath.normpath(mount.source)
        self._volume = self._volume_name()
        self._reseeds = bool(self._storage.reseed & {self._absolute, self._volume})
        self.is_writable_copy = False
        """Set by `convert` for a file of the release that the container may change."""

    def convert(self) -> list[Mount] | list[File]:
        """Return what the container gets. Raises InvalidRequestError."""
        is_clock = self._inputs.compose_semantics and self._path in _CLOCK_FILES
        is_local = is_clock or not self._mount.source.startswith("/") or self._is_project_file()
        size = self._inputs.size(self._path) if is_local else None
        may_hold_data = self._is_written and not is_clock
        if may_hold_data and (mounts := self._from_host(size) or self._file_volume(size)):
            return mounts
        holds_no_data = self._mount.read_only or is_clock or not self._inputs.compose_semantics
        if size is not None and size <= MAX_CARRIED_BYTES and holds_no_data:
            return self._file(size)
        if (host_path := self._deployed_host_path()) and not self._reseeds:
            if self._in_project or (self._storage.map_host_dirs and not self._why_not_data()):
                self._entry.differs(
                    f"it stays the node's path {host_path}, as first deployed; to use a copy of "
                    f"this machine's files instead, run {self._reseed_hint()}"
                )
            return self._as_host_path(host_path)
        if self._reseeds:
            self._storage.replaced |= {self._absolute, self._volume, host_path}
        if size is not None:
            converted = self._file(size)
        else:
            converted = self._project_directory() if self._in_project else self._host_directory()
        if converted:
            return converted
        if self._inputs.compose_semantics and is_local:
            self._entry.remarks.append(
                (NOT_TAKEN, "its contents are not copied to the node; add them to the image")
            )
        return self._as_host_path(host_path or self._absolute)

    def _from_host(self, size: int | None) -> list[Mount]:
        """Return the volume that gets what Docker Compose mounted here on the source host, if there is one."""
        storage = self._storage
        places = [mount_place(use.task, use.target) for use in self._uses if not use.read_only]
        hosted = storage.source_host.data_for(places)[:1] if storage.source_host else []
        if not hosted or (self._deployed_host_path() and not self._reseeds):
            is_known = storage.deployed.paths.keys() & {self._key, f"file:{self._key}"}
            storage.empty_volumes.update(() if self._running or is_known else places)
            if size is not None:
                digest = hashlib.sha256(self._inputs.load(self._path)).hexdigest()
                storage.equivalents |= dict.fromkeys(places, digest)
            return []
        is_file = hosted[0].kind == "file"
        base = self._file_volume_name() if is_file else self._volume
        reseeds = bool(storage.reseed & {self._absolute, base})
        was_copied = is_copy(storage.deployed.origins.get(storage.deployed.generation(base), ""))
        if is_file and size is not None and not (was_copied or reseeds):
            # A configuration file that the host has unchanged stays part of the release.
            if hashlib.sha256(self._inputs.load(self._path)).hexdigest() == hosted[0].digest:
                storage.claimed[self._absolute] = hosted
                return []
            if storage.deployed.has_moved_in:
                return []
        if reseeds:
            storage.replaced |= {self._absolute, base, self._deployed_host_path()}
        subpath = os.path.basename(self._path) if is_file else ""
        seed = Seed(FROM_HOST, hosted=hosted, file_name=subpath)
        name = storage.copied_volume(base, seed, replace=reseeds)
        if self._in_project and name not in storage.deployed.volumes:
            self._record_baseline(name)
        storage.paths[f"file:{self._key}" if is_file else self._key] = Backing("volume", base)
        self._entry.differs(f'its data is kept in the volume "{name}"')
        original = "" if is_file else self._key
        return [
            self._mount._replace(kind="volume", source=name, subpath=subpath, original=original)
        ]

    def _file_volume_name(self) -> str:
        return self._project.scoped(f"file-{identifier(f'/{self._key}')}")

    def _is_project_file(self) -> bool:
        """Whether it is a path such as ${PWD}/app.conf, which is then copied like ./app.conf."""
        is_copied = any(backing.kind == "files" for backing in self._running)
        return (
            self._inputs.compose_semantics
            and (self._storage.map_host_dirs or is_copied)
            and self._absolute.startswith(f"{os.path.abspath(self._project.folder)}/")
            and not self._absolute.endswith((".sock", ".socket"))
            and self._inputs.is_file(self._path)
            and not self._deployed_host_path()
        )

    def _file(self, size: int) -> list[Mount] | list[File]:
        converted: list[Mount] | list[File] = []
        if size > min(MAX_CARRIED_BYTES, self._remaining_bytes) and (
            # A large, writable binary file is probably a database.
            self._mount.read_only
            or self._keeps_writes()
            or b"\0" not in self._inputs.load(self._path)
        ):
            converted = self._as_image(file=os.path.basename(self._path))
        if not converted and size <= MAX_CARRIED_BYTES:
            content = self._inputs.content(self._path, self._entry)
            converted = [_embedded_file(self._mount.target, content)]
        if converted and not self._mount.read_only:
            self.is_writable_copy = self._keeps_writes() and self._path not in _CLOCK_FILES
            if not self.is_writable_copy:
                self._entry.differs("the container gets a read-only copy of the file")
            elif len(self._uses) > 1:
                self._entry.differs(
                    f"each service gets its own copy; if they must see each other's writes, run {self._reseed_hint()}"
                )
        return converted

    def _keeps_writes(self) -> bool:
        is_supported = "writable_copies" not in self._inputs.cluster.missing_options
        is_supported |= any(old.kind == "files" and not old.read_only for old in self._running)
        return is_supported and self._storage.creates_volumes and self._storage.uploader is not None

    def _file_volume(self, size: int | None) -> list[Mount]:
        """Return the volume of a file that holds data. A checkout need not have a file that is in one already."""
        storage = self._storage
        base = self._file_volume_name()
        current, seed = storage.deployed.generation(base), None
        reseeds = bool(storage.reseed & {self._absolute, base})
        if size is not None and self._keeps_writes():
            seed = self._file_seed(size, is_new=not current, reseeds=reseeds)
        if not (seed or current):
            return []
        if size is None and not (
            self._inputs.is_file(self._path) or is_absent(self._inputs, self._path)
        ):
            return []  # It is a directory now.
        if seed and reseeds:
            storage.replaced |= {self._absolute, base, self._deployed_host_path()}
        elif reseeds:
            raise self._entry.error("cannot be reseeded: it must be a readable file")
        if seed or size is None or not self._keeps_writes():
            name = storage.volume(base, seed, replace=bool(seed and current))
        else:
            name = self._tracked_volume(base, Seed(self._scan().digest, self._path))
        if seed:
            self._record_baseline(name)
        comparer = None if storage.baselines.get(name) == KEPT else storage.comparer
        if seed and seed.written and comparer and comparer.is_edited(self._path, seed.written):
            reason = "has changed locally, and the service has written to it"
            storage.conflicts[name] = Conflict(self._typed_path(), reason, has_volume=False)
        storage.paths[f"file:{self._key}"] = Backing("volume", base)
        note = f'it is kept in the volume "{name if reseeds else base}"'
        if seed and seed.written:
            note = f"the service has written to the file, so {note}"
        if reseeds:
            note += ", with the local file's owner and mode. Check that they let the service write to it"
        elif storage.baselines.get(name) == KEPT:
            note += f", whatever the local file holds. To deploy that, run {self._reseed_hint()}"
        self._entry.differs(note)
        subpath = os.path.basename(self._path)
        return [self._mount._replace(kind="volume", source=name, subpath=subpath)]

    def _file_seed(self, size: int, *, is_new: bool, reseeds: bool) -> Seed | None:
        seed, name = Seed(self._scan().digest, self._path), os.path.basename(self._path)
        is_mounted = not is_new and any(old.kind == "volume" for old in self._running)
        if is_mounted or self._deployed_host_path():
            return seed if seed.origin and reseeds else None
        places = {(slug(use.task), use.target) for use in self._uses}
        for file in self._storage.written_files():
            if (file.task, file.path) not in places:
                continue
            if reseeds:
                if file.content != self._inputs.load(self._path):
                    self._storage.overwritten[self._path] = file
            elif file.content is None:
                self._storage.unmovable[self._path] = file
            else:
                return seed._replace(written=file)
        is_placeholder = not size and not _CONFIG_NAME.fullmatch(name)
        is_sqlite = self._inputs.load(self._path).startswith(b"SQLite format 3\0")
        is_unsavable = size > MAX_SAVED_BYTES  # Outside a volume, no write to it could be kept.
        is_data = is_placeholder or is_sqlite or is_unsavable or _DATA_NAME.fullmatch(name)
        return seed if seed.origin and (reseeds or (is_new and is_data)) else None

    def _project_directory(self) -> list[Mount] | list[File]:
        storage = self._storage
        self._report_nesting()
        was_copy = any(backing.kind == "copy" for backing in self._running)
        if was_copy and not self._reseeds and (files := self._small_copy()):
            if earlier := storage.deployed.generation(self._volume):
                self._entry.differs(
                    f'the volume "{earlier}" has its earlier data, and is mounted again after `nomadpy down`'
                )
            return self._as_copy(files)
        if self._remains_volume():
            return self._as_volume()
        is_empty = is_absent(self._inputs, self._path)
        if storage.uploader is None or (self._is_written and not storage.creates_volumes):
            return self._as_volume() if is_empty else self._as_copy(self._small_copy())
        if self._is_written:
            return self._as_volume() if self._can_upload() else []
        storage.paths[self._key] = Backing("files", self._volume)
        if is_empty:
            self._entry.differs("the directory is missing or empty")
            return [self._mount._replace(kind="sandbox", source=f"local/{self._volume}")]
        files = self._small_copy()
        if files and stored_bytes(files) <= self._remaining_bytes:
            return files
        return self._as_image() or files

    def _host_directory(self) -> list[Mount]:
        if self._storage.deployed.generation(self._volume):
            return self._as_volume()
        if not (self._storage.map_host_dirs or self._reseeds):
            return []
        if reason := self._why_not_data():
            self._entry.differs(f"it is not mapped to a volume, because {reason}")
            return []
        self._report_nesting()
        return self._as_volume()

    def _remains_volume(self) -> bool:
        deployed = self._storage.deployed
        current = deployed.generation(self._volume)
        if not current or self._is_written:
            return bool(current)
        mounted = [
            backing for backing in self._running if base_name(backing.source) == self._volume
        ]
        previous = self._running or [deployed.paths.get(self._key, Backing("volume"))]
        if self._reseeds or all(backing.kind == "files" for backing in previous):
            return False
        # Adding :ro is how the user accepts the offer to deploy a changed directory with each release.
        return not (
            any(not backing.read_only for backing in mounted) and self._has_changed(current)
        )

    def _as_volume(self) -> list[Mount]:
        storage = self._storage
        tree = self._scan() if self._in_project or self._reseeds else Tree()
        if self._reseeds and tree.problem:
            raise self._entry.error(f"cannot be reseeded: {tree.problem}")
        seed = Seed(tree.digest, self._path) if tree.digest else None
        if self._in_project and not self._reseeds:
            name = self._tracked_volume(self._volume, seed)
        else:
            name = storage.volume(self._volume, seed, replace=self._reseeds)
        is_new = name not in storage.deployed.volumes and name not in storage.edited
        if is_new and self._in_project:
            self._record_baseline(name)
        storage.paths[self._key] = Backing("volume", self._volume)
        # The note is the same for each edit, so that it is reported only once.
        note = f'its data is kept in the volume "{name if is_new else self._volume}"'
        if storage.baselines.get(name) == KEPT:
            note += f", whatever the local files hold. To deploy those, run {self._reseed_hint()}"
        elif is_new and name in storage.seeds:
            note += ", which starts as a copy of the directory. Local changes are deployed until a service writes to it"
        elif is_new and self._in_project:
            note = f"the directory is missing or empty, so {note}"
        elif is_new:
            note += f", which starts empty; to fill it from this machine, run {self._reseed_hint()}"
        self._entry.differs(note)
        return [self._mount._replace(kind="volume", source=name, original=self._key)]

    def _tracked_volume(self, base: str, seed: Seed | None) -> str:
        """Return the generation to mount. That is a new one if only the local files have changed."""
        storage, deployed = self._storage, self._storage.deployed
        current, comparer = deployed.generation(base), storage.comparer
        if not current or comparer is None or base in storage.chosen:
            return storage.volume(base, seed)
        verdict = judge(
            self._scan(),
            comparer.local_contents(self._path),
            deployed.origins.get(current, ""),
            KEPT if self._is_kept(base) else deployed.baselines.get(current, ""),
            partial(comparer.read_volume, current),
        )
        if verdict.baseline:
            storage.baselines[current] = verdict.baseline
        if verdict.conflict:
            storage.conflicts[current] = Conflict(self._typed_path(), verdict.conflict)
        name = storage.volume(base, seed, renew=verdict.replaces)
        if verdict.replaces:
            storage.edited[name] = self._typed_path()
            self._record_baseline(name)
        return name

    def _record_baseline(self, name: str) -> None:
        """Record the local contents that a new generation corresponds to."""
        if self._is_kept(base_name(name)):
            self._storage.baselines[name] = KEPT
        elif comparer := self._storage.comparer:
            self._storage.baselines[name] = comparer.local_contents(self._path) or EMPTY_CONTENTS

    def _is_kept(self, base: str) -> bool:
        named = self._storage.keep & {self._absolute, base}
        self._storage.kept_paths |= named
        return bool(named)

    def _as_copy(self, files: list[File]) -> list[File]:
        if files and not self._mount.read_only:
            is_new = self._storage.is_live and not self._running
            remark = self._entry.blocks if is_new else self._entry.differs
            remark(
                "the container gets a copy of the directory, and its changes are not kept; add :ro, "
                f"or move it to a volume with {self._reseed_hint()}"
            )
        return files

    def _as_image(self, file: str = "") -> list[Mount]:
        uploader = self._storage.uploader
        if uploader is None or not self._can_upload():
            return []
        self._storage.paths[self._key] = Backing("files", self._volume)
        tree = self._scan()
        can_encrypt = ENCRYPTED_MOUNTS not in self._inputs.cluster.missing_options
        is_deployed = any(f"/files-{tree.digest}@" in old.source for old in self._running)
        if tree.secret and not can_encrypt:
            remark = self._entry.differs if is_deployed else self._entry.blocks
            remark(
                f'"{tree.secret}" looks like a secret, and not every node supports encrypted uploads; '
                "upgrade the cluster, or move that file to the `secrets` section"
            )
        # Encrypting files that already run unencrypted restarts their service, so it needs a reason.
        encrypt = can_encrypt and (bool(tree.secret) or not is_deployed)
        image = uploader.upload(self._path, encrypt=encrypt)
        key = (
            mounted_files.key_for(tree.digest)
            if mounted_files.name_for(tree.digest) in image
            else ""
        )
        return [
            Mount(
                "image",
                image,
                self._mount.target,
                True,
                file=file,
                size_bytes=tree.size_bytes,
                key=key,
            )
        ]

    def _as_host_path(self, path: str) -> list[Mount]:
        is_mappable = not (self._in_project or self._deployed_host_path() or self._why_not_data())
        advice = "; to keep its data in a volume instead, use -map-host-dirs" if is_mappable else ""
        self._entry.differs(NEEDS_VOLUMES + advice)
        if path.endswith("/docker.sock"):
            self._entry.differs(
                "the socket shows only one node's containers, without addresses or Compose labels"
            )
        self._storage.paths[self._key] = Backing("host", path)
        self._storage.equivalents |= {mount_place(use.task, use.target): path for use in self._uses}
        return [self._mount._replace(source=path)]

    def _deployed_host_path(self) -> str:
        """Return the node's path that already backs this one, even if the project has moved since, or ""."""
        deployed = self._storage.deployed
        recorded = deployed.paths.get(self._key)
        for running in self._running:
            moved = self._in_project and not deployed.has_record
            if running.kind == "host" and (
                running.source == self._absolute
                or (moved and running.source.endswith(f"/{self._key}"))
            ):
                return running.source
        if recorded is not None:
            return recorded.source if recorded.kind == "host" else ""
        # If a stack has no jobs and no record, only the volume that pinned it to a node remains.
        was_pinned = self._project.scoped("host-paths") in deployed.volumes
        if not was_pinned or deployed.has_record or deployed.mounts or not self._in_project:
            return ""
        if deployed.generation(self._volume) or self._inputs.list_files(self._path) == []:
            return ""
        size = self._inputs.size(self._path)
        is_small = self._small_copy() if size is None else size <= MAX_CARRIED_BYTES
        return "" if is_small else self._absolute

    def _volume_name(self) -> str:
        known = {**self._storage.deployed.paths, **self._storage.paths}
        names = {key: backing.source for key, backing in known.items() if backing.kind != "host"}
        if self._key in names:
            return names[self._key]
        prefix = "dir" if self._in_project else "path"
        name = self._project.scoped(f"{prefix}-{self._key}")
        if name in names.values():
            return self._project.scoped(f"{prefix}-{identifier(f'/{self._key}')}")
        return name

    def _small_copy(self) -> list[File]:
        """Return the directory's files if they fit in a variable."""
        files, total = [], 0
        for name in self._inputs.list_files(self._path) or ():
            path = os.path.join(self._path, name)
            total += self._inputs.size(path) or 0
            if total > MAX_COPIED_BYTES:
                return []
            content = self._inputs.content(path, self._entry)
            if b"\0" in content and not self._mount.read_only:
                # Probably a database, whose changes must not be lost.
                return []
            file = _embedded_file(posixpath.join(self._mount.target, name), content)
            files.append(file._replace(copied_with=self._mount._replace(source=self._path)))
        return files

    def _report_nesting(self) -> None:
        for use in self._all_uses:
            if not use.read_only and self._absolute.startswith(f"{use.path}/"):
                self._entry.differs(
                    f'it is stored apart from its parent directory, which "{use.task}" mounts at '
                    f"{use.target}, so neither sees the other's writes"
                )
                return

    def _why_not_data(self) -> str:
        if self._inputs.is_file(self._path):
            return "it is not a directory"
        return why_not_data(self._mount.source, self._mount.target)

    def _deployed(self, task: str, target: str) -> Backing | None:
        return self._storage.deployed.mounts.get(slug(task), {}).get(posixpath.normpath(target))

    def _scan(self) -> Tree:
        return self._storage.uploader.scan(self._path) if self._storage.uploader else Tree()

    def _can_upload(self) -> bool:
        if problem := self._scan().problem:
            self._entry.differs(f"it cannot be uploaded: {problem}")
        return not problem

    def _has_changed(self, volume: str) -> bool:
        return self._scan().digest not in ("", self._storage.deployed.origins.get(volume))

    def _typed_path(self) -> str:
        return self._path if self._path.startswith((".", "/")) else f"./{self._path}"

    def _reseed_hint(self) -> str:
        return f"`nomadpy up -reseed {shlex.quote(self._typed_path())}`"


def is_absent(inputs: Inputs, path: str) -> bool:
    """Whether a local path is missing, or is a directory with nothing in it but placeholders."""
    names = inputs.list_files(path)
    return names is not None and PLACEHOLDERS.issuperset(names)


def stored_bytes(files: list[File]) -> int:
    """Return the size of the files that are stored in a variable."""
    secrets = (file.content for file in files if isinstance(file.content, Secret))
    return sum(len(secret.name) + len(secret.content or b"") for secret in secrets)


def _embedded_file(target: str, content: bytes) -> File:
    # It may be a key or a script, so it is kept as a secret and may be executed.
    return File(
        target, Secret(f"file{target}", content), 0o755 if content.startswith(b"#!") else 0o644
    )
