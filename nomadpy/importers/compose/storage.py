"""Import a Compose service's volumes, secrets, and configs."""

import contextlib
import os.path
import posixpath
import re
from weakref import WeakKeyDictionary

from nomadpy.importers.compose.binds import (
    MAX_CARRIED_BYTES,
    MAX_COPIED_BYTES,
    Bind,
    Use,
    is_absent,
    stored_bytes,
)
from nomadpy.importers.compose.checkout import note_lookups, note_mount
from nomadpy.importers.compose.data_protection import REPLICATION, replication_of
from nomadpy.importers.compose.project import Project
from nomadpy.importers.compose.swarm.mounts import expand_files, expand_paths, templated_volume
from nomadpy.importers.compose_host import mount_place
from nomadpy.importers.model import (
    MARK,
    Container,
    File,
    Group,
    Mount,
    Secret,
    Wait,
    identifier,
    slug,
)
from nomadpy.importers.source import Field, Lookup
from nomadpy.importers.stack_storage import base_name
from nomadpy.jobspec.docker_needs import nfs_share
from nomadpy.models.jobs.preview import is_preview
from nomadpy.runtime.errors import InvalidRequestError

__all__ = ["MAX_CARRIED_BYTES", "MAX_COPIED_BYTES", "SHARED", "add_storage", "size_bytes"]

SHARED = "x-nomadpy-shared"
_USES: WeakKeyDictionary[Project, list[Use]] = WeakKeyDictionary()
_MODES = frozenset("ro rw nocopy cached delegated consistent z Z private rprivate".split())
_DIRECTORIES = {"configs": "/", "secrets": "/run/secrets"}
_SIZE = re.compile(r"(\d{1,15}(?:\.\d+)?) ?([kmgt]?)(?:i?b)?", re.IGNORECASE | re.ASCII)


def size_bytes(field: Field) -> int:
    """Parse a Docker size, whose units are powers of 1024. Return 0 if it is unset."""
    match = _SIZE.fullmatch(field.text("0").strip())
    if match is None:
        raise field.invalid("a size such as 512M or 1.5gb")
    return int(float(match[1]) * (1 << 10 * " kmgt".index(match[2].lower() or " ")))


def add_storage(project: Project, service: Field, container: Container) -> None:
    """Add the service's mounts. If two share a path, the later one wins."""
    in_memory = {entry.partition(":")[0]: entry for entry in service["tmpfs"].texts()}
    container.options["tmpfs"] = list(in_memory.values())
    for entry in service["tmpfs"].each():
        note_mount(project, container.name, entry.text().partition(":")[0], [entry])
    declared = [
        (section, *_file(project, container.name, section, entry))
        for section in _DIRECTORIES
        for entry in _last_at_each_path(service, section)
    ]
    files = {file.target: file for file in expand_files(project, service, container, declared)}
    for entry in _last_at_each_path(service, "volumes"):
        if _target("volumes", entry) in files:
            entry.read = True
            continue
        items = _volume(project, service, entry, container)
        _note_volume(project, container.name, entry, items)
        for item in items:
            if isinstance(item, File):
                container.files.append(item)
            else:
                container.mounts.append(item)
    container.files += files.values()
    container.files.sort(key=lambda file: file.copied_with is not None)
    if project.inputs.compose_semantics and container.name not in project.steps:
        _add_image_volumes(project, service, container)


def inherit_volumes(project: Project, groups: dict[str, Group]) -> None:
    """Apply `volumes_from`. groups: by service name."""
    pending = set(groups)

    def inherit(name: str) -> None:
        pending.discard(name)
        service, heir = project.services[name], groups[name].containers[0]
        own = {posixpath.normpath(_target("volumes", entry)) for entry in service["volumes"]}
        for entry in service["volumes_from"]:
            source, _, mode = entry.text().partition(":")
            if source not in groups or source == name or mode not in ("", "ro", "rw"):
                entry.skip("only SERVICE[:ro] of another active service is supported")
                continue
            if source in pending:
                inherit(source)
            _copy_mounts(groups[source].containers[0], heir, own, read_only=mode == "ro")
            project.checkout(heir.name).private_files |= project.checkout(
                slug(source)
            ).private_files
            if source not in service["depends_on"].entries():
                groups[name].waits.append(Wait(project.scoped(source), "running"))
            if groups[name].count > 1 and any(mount.kind == "member" for mount in heir.mounts):
                entry.blocks("only instances with the same index share an anonymous volume")

    while pending:
        inherit(min(pending))


def _copy_mounts(owner: Container, heir: Container, own: set[str], *, read_only: bool) -> None:
    mounts = [mount for mount in owner.mounts if posixpath.normpath(mount.target) not in own]
    files = [f for f in owner.files if posixpath.normpath((f.copied_with or f).target) not in own]
    targets = {posixpath.normpath(item.target) for item in mounts} | {file.target for file in files}
    heir.files = [file for file in heir.files if file.target not in targets] + files
    heir.mounts = [
        mount for mount in heir.mounts if posixpath.normpath(mount.target) not in targets
    ]
    heir.mounts += [
        mount._replace(read_only=read_only or mount.read_only, seeded=False) for mount in mounts
    ]
    copies = set() if read_only else targets.intersection(owner.options.get("writable_copies", ()))
    heir.options["writable_copies"] = sorted(
        {*heir.options.get("writable_copies", ())} - targets | copies
    )


def named_volumes(project: Project) -> set[str]:
    """Return the cluster's names for the volumes that active services mount, except external ones."""
    mounts = (
        _parse(entry) for service in project.services.values() for entry in service["volumes"]
    )
    used = {mount.source for kind, mount in mounts if kind == "volume"}
    return {
        _cluster_name(project, name, volume)
        for name, volume in project.root["volumes"].entries().items()
        if name in used and not _is_external(volume)
    }


def has_bind_at(service: Field, target: str) -> bool:
    """Return whether the file mounts a directory or file at a container path, whatever backs it in the cluster."""
    mounts = map(_parse, _last_at_each_path(service, "volumes"))
    return any(kind == "bind" and mount.target == target for kind, mount in mounts)


def anonymous_volume(stack: str, task: str, target: str) -> str:
    """Return the name of the volume that keeps a task's data at a normalized container path."""
    return slug(stack, "anon", identifier(task + target))


def _last_at_each_path(service: Field, section: str) -> list[Field]:
    """A replaced entry is not read: its volume need not be declared, and its file need not exist."""
    by_path: dict[str, Field] = {}
    for entry in service[section]:
        path = posixpath.normpath(_target(section, entry))
        if path in by_path:
            by_path[path].read = True
        by_path[path] = entry
    return list(by_path.values())


def _target(section: str, entry: Field) -> str:
    if section == "volumes":
        return _short(entry)[1] if entry.is_text else entry["target"].required()
    name = entry.text() if entry.is_text else entry["target"].text(entry["source"].required())
    return posixpath.join(_DIRECTORIES[section], name)


def _parse(entry: Field) -> tuple[str, Mount]:
    """Return the type of a `volumes` entry, and its paths and options as written."""
    if entry.is_text:
        source, target, modes = _short(entry)
        read_only, no_copy = "ro" in modes, "nocopy" in modes
        kind = "bind" if source.startswith((".", "/", "~")) else "volume"
    else:
        kind, source = entry["type"].text("volume"), entry["source"].text()
        target, read_only = entry["target"].required(), entry["read_only"].flag()
        entry["bind"].accept(create_host_path="true")
        no_copy = entry["volume"]["nocopy"].flag()
    if kind == "bind":
        return kind, Mount("host", source, target, read_only)
    return kind, Mount("volume", source, target, read_only, seeded=not (no_copy or read_only))


def _volume(
    project: Project, service: Field, entry: Field, container: Container
) -> list[Mount] | list[File]:
    kind, mount = _parse(entry)
    if entry.is_text and (modes := _short(entry)[2] - _MODES - {""}):
        entry.skip(f"the mount does not get the option {', '.join(sorted(modes))}")
    if kind == "bind" and not entry.is_text:
        _account_for_bind(project, entry, mount)
    mount = expand_paths(project, service, entry, mount)
    if kind == "bind" and MARK in mount.source:
        entry.differs("without a grant, the nodes must allow this host path")
        return [mount]
    if kind == "bind":
        uses, used = _bind_uses(project), stored_bytes(container.files)
        bind = Bind(project, entry, mount, uses=uses, used_bytes=used)
        items = bind.convert()
        if bind.is_writable_copy:
            container.options.setdefault("writable_copies", []).append(mount.target)
        return items
    if kind == "tmpfs":
        size = size_bytes(entry["tmpfs"]["size"])
        options = [f"size={size}"] if size else []
        if mode := entry["tmpfs"]["mode"]:
            bits = mode.file_mode(0) if mode.text().startswith("0") else mode.integer(most=0o7777)
            options.append(f"mode={bits:o}")
        options += ["ro"] if mount.read_only else []
        container.options["tmpfs"].append(f"{mount.target}:{','.join(options)}".removesuffix(":"))
    elif kind != "volume":
        entry.skip("only volume, bind, and tmpfs mounts are supported")
    elif mount.source:
        declared = project.declared("volumes", mount.source, entry)[SHARED]
        is_shared = declared.flag() if declared and project.inputs.compose_semantics else None
        return [
            named._replace(subpath=_subpath(entry), is_shared=is_shared)
            for named in _named(project, service, container.name, entry, mount)
        ]
    elif project.inputs.compose_semantics:
        # A step gets its service's anonymous volumes instead.
        if container.name not in project.steps:
            return _anonymous(project, service, container.name, mount)
    else:
        entry.differs(
            "the files stay in the container; as in Swarm, a new task starts without them"
        )
    return []


def _account_for_bind(project: Project, entry: Field, mount: Mount) -> None:
    for propagation in ("private", "rprivate"):
        entry["bind"].accept(propagation=propagation, recursive="enabled")
    is_missing = project.inputs.list_files(project.path(mount.source, entry)) == []
    if mount.source.startswith("/") or not is_missing:
        entry["bind"].ignore("create_host_path")


def _note_volume(
    project: Project, task: str, entry: Field, items: list[Mount] | list[File]
) -> None:
    (kind, mount), checkout = _parse(entry), project.checkout(task)
    fields = (
        [entry]
        if entry.is_text
        else [
            entry["source"],
            entry["target"],
            entry["type"],
            entry["read_only"],
            entry["volume"]["subpath"],
        ]
    )
    if kind == "volume" and mount.source:
        volume = project.root["volumes"][mount.source]
        fields += [volume["name"], volume["external"]]
    note_mount(project, task, mount.target, fields)
    if kind == "bind" and not mount.source.startswith("/etc/"):
        path, target = project.path(mount.source, entry), posixpath.normpath(mount.target)
        if any(isinstance(item, File) for item in items):
            checkout.inputs.mounted[target] = project.relative(path)
        elif target in project.storage.deployed.mounts.get(task, {}) and is_absent(
            project.inputs, path
        ):
            checkout.absent_mounts[target] = mount.source


def _subpath(entry: Field) -> str:
    if entry.is_text:
        return ""
    field = entry["volume"]["subpath"]
    path = posixpath.normpath(field.text())
    # An unset variable must not expose the whole volume.
    if path.partition("/")[0] in ("", "..") or (field.has_variables and not field.text()):
        raise field.invalid("a relative path inside the volume")
    return "" if path == "." else path


def _bind_uses(project: Project) -> list[Use]:
    if project not in _USES:
        _USES[project] = []
        for name, service in project.root["services"].entries().items():
            # Errors are reported when a service is converted, which an inactive one never is.
            with contextlib.suppress(InvalidRequestError):
                for entry in _last_at_each_path(service, "volumes"):
                    kind, mount = _parse(entry)
                    if kind == "bind":
                        path = os.path.abspath(project.path(mount.source, entry))
                        _USES[project].append(Use(name, path, mount.target, mount.read_only))
        for name, service in project.services.items():
            owners = [text.partition(":")[0] for text in service["volumes_from"].texts()]
            _USES[project] += [
                use._replace(task=name) for use in _USES[project] if use.task in owners
            ]
    return _USES[project]


def _named(project: Project, service: Field, task: str, entry: Field, mount: Mount) -> list[Mount]:
    volume = project.declared("volumes", mount.source, entry)
    volume.accept(driver="local")
    options = {key: str(item.value or "") for key, item in volume["driver_opts"].entries().items()}
    if not any(options.values()):
        volume.ignore("driver_opts")
    name = volume["name"].text()
    if _is_external(volume):
        volume.differs("a node must have a host volume with this name")
        if volume[REPLICATION]:
            volume[REPLICATION].differs(
                "an external volume keeps its own settings; change them with `nomadpy volume replica enable`"
            )
        if not volume["external"].is_text:
            name = volume["external"]["name"].text(name)
        name = name or mount.source
        if (mounts := templated_volume(project, service, volume, name, mount)) is not None:
            volume["external"].skip("a volume with a templated name is created if it is missing")
            return mounts
        return [Mount("external", name, mount.target, mount.read_only)]
    # A share that was deployed as a host volume has its data there.
    is_new = not project.storage.deployed.generation(_cluster_name(project, mount.source, volume))
    share = nfs_share(options) if project.inputs.compose_semantics else ""
    if share and is_new and not _subpath(entry):
        volume["driver_opts"].approximate("an NFS share is not backed up")
        return [mount._replace(kind="nfs", source=share, nfs_options=tuple(options.items()))]
    original = name or f"{project.inputs.name}_{mount.source}"
    mount = mount._replace(replication=replication_of(volume))
    if (mounts := templated_volume(project, service, volume, original, mount)) is not None:
        return mounts
    volume_name = project.storage.docker_volume(
        _cluster_name(project, mount.source, volume),
        mount.source,
        place=mount_place(task, mount.target),
    )
    return [mount._replace(source=volume_name, original=original)]


def _cluster_name(project: Project, key: str, volume: Field) -> str:
    if is_preview(project.inputs.name):
        return project.scoped(volume["name"].text() or key)
    return slug(volume["name"].text()) if volume["name"].text() else project.scoped(key)


def _add_image_volumes(project: Project, service: Field, container: Container) -> None:
    task, stack = container.name, slug(project.inputs.name)
    paths = project.storage.image_volumes(task)
    if paths is None:
        paths = [
            target
            for target, backing in project.storage.deployed.mounts.get(task, {}).items()
            if base_name(backing.source) == anonymous_volume(stack, task, target)
        ]
    declared = {posixpath.normpath(posixpath.join("/", path)) for path in paths}
    declared -= {
        posixpath.normpath(tmpfs.partition(":")[0]) for tmpfs in container.options["tmpfs"]
    }
    # The driver mounts these itself.
    declared -= {"/alloc", "/local", "/secrets"}
    project.storage.volume_paths.setdefault(task, set()).update(declared)
    mounted = {posixpath.normpath(_target("volumes", entry)) for entry in service["volumes"]}
    for path in sorted(declared - mounted):
        container.mounts += _anonymous(
            project, service, task, Mount("volume", "", path, seeded=True)
        )


def _anonymous(project: Project, service: Field, task: str, mount: Mount) -> list[Mount]:
    storage, target = project.storage, posixpath.normpath(mount.target)
    name = anonymous_volume(slug(project.inputs.name), task, target)
    storage.volume_paths.setdefault(task, set()).add(target)
    is_frozen = task in storage.frozen_tasks and target not in storage.deployed.mounts[task]
    if is_frozen or not (storage.creates_volumes or storage.deployed.generation(name)):
        storage.unprotected.append((task, target))
        return []
    source = storage.docker_volume(name, f"{task}:{target}")
    storage.anonymous[source] = task
    is_global = "global" in service["deploy"]["mode"].text()
    return [mount._replace(kind="volume" if is_global else "member", source=source)]


def _short(entry: Field) -> tuple[str, str, set[str]]:
    parts = entry.text().split(":")
    source, target, *rest = parts if len(parts) > 1 else ["", *parts]
    if len(rest) > 1 or not target.startswith("/"):
        raise entry.invalid("[SOURCE:]/PATH[:ro] with Linux paths")
    return source, target, set(rest[0].split(",")) if rest else set()


def _is_external(declared: Field) -> bool:
    external = declared["external"]
    return external.flag() if external.is_text else bool(external)


def _file(project: Project, task: str, section: str, entry: Field) -> tuple[Field, File]:
    """Return a config's or secret's definition, and the file to mount."""
    name = (entry if entry.is_text else entry["source"]).required()
    declared = project.declared(section, name, entry)
    held = _content(project, declared)
    note_lookups(project, task, [declared])
    content = (
        Secret(name, held, f"{section}.{name}") if section == "secrets" or held is None else held
    )
    target = _target(section, entry)
    if declared.lookups or declared["content"].has_variables:
        project.checkout(task).private_files.add(target)
    if (file := declared["file"]).read:
        path = project.relative(project.path(file.text(), file))
        project.checkout(task).inputs.mounted[target] = path
    if entry.is_text:
        return declared, File(target, content, 0o444)
    uid, gid = (entry[key].integer() if entry[key] else None for key in ("uid", "gid"))
    return declared, File(target, content, entry["mode"].file_mode(0o444), uid, gid)


def _content(project: Project, declared: Field) -> bytes | None:
    declared.ignore("name")
    if _is_external(declared):
        declared.ignore("external")
        return None
    if declared["content"]:
        return declared["content"].text().encode()
    if variable := declared["environment"].text():
        if variable not in project.variables:
            raise declared.error(f"requires the variable {variable}; set it or add it to .env")
        declared.lookups.append(Lookup(variable, project.variables[variable]))
        return os.fsencode(project.variables[variable])
    file = declared["file"]
    return project.inputs.content(project.path(file.required(), file), file)
