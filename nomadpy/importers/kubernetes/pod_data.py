"""Import the data that a container gets from other objects: environment variables, files, and volumes."""

import posixpath
import re
from typing import Literal

from nomadpy.importers.docker import NEEDS_VOLUMES
from nomadpy.importers.kubernetes.claims import existing_volume, read_claim
from nomadpy.importers.kubernetes.downward import fact
from nomadpy.importers.kubernetes.objects import quantity
from nomadpy.importers.kubernetes.pod import Pod
from nomadpy.importers.kubernetes.subpaths import checked_subpath, narrowed
from nomadpy.importers.model import Container, File, Mount, Secret, identifier, slug
from nomadpy.importers.source import Field

MAX_VALUE = 1024 * 1024
MAX_DIRECTORY = 256 * 1024
"""Directories with secrets share the task's small secrets directory."""
_GROUP_READ = 0o440
_PROGRAM_STARTS = (b"#!", b"\x7fELF")
_VARIABLE = re.compile(r"\$\$|\$\(([^()]*)\)")


def expand(text: Field, env: dict[str, str]) -> str:
    """Expand known `$(NAME)` references, and unescape `$$`."""
    if sum(len(env.get(name, "")) for name in _VARIABLE.findall(text.text())) > MAX_VALUE:
        raise text.error("exceeds 1 MiB after variable expansion")
    return _VARIABLE.sub(
        lambda match: "$" if match[1] is None else env.get(match[1], match[0]), text.text()
    )


def add_environment(pod: Pod, spec: Field, container: Container) -> None:
    """Import `envFrom`, then `env` in order."""
    env = container.env
    for entry in spec["envFrom"]:
        kind, key = ("Secret", "secretRef") if entry["secretRef"] else ("ConfigMap", "configMapRef")
        for name, item in pod.items(kind, entry[key], []).items():
            env[entry["prefix"].text() + name] = _as_text(item, container, entry)
    for entry in spec["env"]:
        name, origin = entry["name"].required(), entry["valueFrom"]
        if not origin:
            env[name] = expand(entry["value"], env)
        elif source := origin["secretKeyRef"] or origin["configMapKeyRef"]:
            kind = "Secret" if origin["secretKeyRef"] else "ConfigMap"
            for item in pod.items(kind, source, [source["key"].required()]).values():
                env[name] = _as_text(item, container, entry)
        elif (value := fact(pod, origin, spec)) is not None:
            env[name] = value
        else:
            entry.skip("this value is not available to tasks")


def _as_text(item: bytes | Secret, container: Container, entry: Field) -> str:
    content = (item.content or b"") if isinstance(item, Secret) else item
    text = content.decode(errors="ignore")
    if "\0" in text or text.encode() != content:
        raise entry.error("puts binary data in an environment variable; mount it as a file instead")
    return container.reveal(item) if isinstance(item, Secret) else text


def add_mounts(pod: Pod, spec: Field, container: Container) -> None:
    """Import `volumeMounts`."""
    volumes = {volume["name"].required(): volume for volume in pod.spec["volumes"]}
    for entry in spec["volumeMounts"]:
        name, target = entry["name"].required(), entry["mountPath"].required()
        mount = Mount("scratch", name, target, entry["readOnly"].flag())
        field = entry["subPathExpr"] if entry["subPathExpr"].text() else entry["subPath"]
        text = entry["subPath"].text() or expand(field, container.env)
        subpath = checked_subpath(field, text)
        entry.accept(mountPropagation="None", recursiveReadOnly="Disabled")
        if name in pod.claims:
            original = f"{name} of {pod.group.name}"
            mount = mount._replace(kind="member", source=pod.claims[name], original=original)
            container.mounts.append(narrowed(pod, entry, mount, subpath))
        elif name not in volumes:
            raise entry["name"].invalid("the name of one of the pod's volumes")
        elif (files := _files(pod, volumes[name])) is not None:
            _add_files(files, entry, mount._replace(subpath=subpath), pod, container)
        elif _is_shared_memory(pod, volumes[name], mount) and not subpath:
            size = round(quantity(volumes[name]["emptyDir"]["sizeLimit"]))
            container.options["tmpfs"] = [
                f"{mount.target}:mode=1777" + (f",size={size}" if size else "")
            ]
        elif whole := _directory(pod, volumes[name], mount):
            container.mounts.append(narrowed(pod, entry, whole, subpath))
        else:
            entry.skip("this volume type is not supported")


def _is_shared_memory(pod: Pod, volume: Field, mount: Mount) -> bool:
    """Whether a volume only replaces one container's small /dev/shm."""
    mounts = [entry for entry in pod.mounts if entry["name"].text() == mount.source]
    is_shm = posixpath.normpath(mount.target) == "/dev/shm"  # noqa: S108
    return is_shm and len(mounts) == 1 and volume["emptyDir"]["medium"].text() == "Memory"


def _directory(pod: Pod, volume: Field, mount: Mount) -> Mount | None:
    """Return the mount of a whole volume, or None if its type is not supported."""
    if claim := volume["persistentVolumeClaim"]:
        return _claimed(pod, claim, mount)
    if host := volume["hostPath"]:
        host.differs(NEEDS_VOLUMES)
        if host["type"].text() == "FileOrCreate":
            host["type"].blocks("a missing path is created as a directory; create the file first")
        elif host["type"].text() not in ("", "DirectoryOrCreate"):
            host["type"].differs("the type is not checked, and a missing path becomes a directory")
        return mount._replace(kind="host", source=host["path"].required())
    if csi := existing_volume(volume):
        volume.differs(f'a CSI plugin with the ID "{csi.plugin}" must be running')
        # Pods that name the same storage share one volume.
        name = slug(csi.plugin.partition(".")[0], identifier(csi.external_id))
        pod.group.csi[name] = csi
        read_only = any(
            child["readOnly"].flag() for child in volume.children() if not child.is_text
        )
        return Mount("external", name, mount.target, mount.read_only or read_only)
    types = {key for key, source in volume.entries().items() if source} - {"name"}
    if types == {"ephemeral"}:
        volume["ephemeral"].approximate(
            "it is a directory on the node's disk, without a size limit"
        )
        return mount
    if types <= {"emptyDir"}:
        if volume["emptyDir"]["medium"].text():
            volume["emptyDir"]["medium"].differs("the directory is on the node's disk")
        volume["emptyDir"]["sizeLimit"].approximate("the directory has no size limit of its own")
        return mount
    return None


def _claimed(pod: Pod, claim: Field, mount: Mount) -> Mount:
    name = claim["claimName"].required()
    read_only = claim["readOnly"].flag() or mount.read_only
    mount = mount._replace(source=slug(name), original=name, read_only=read_only)
    document = pod.objects.find("PersistentVolumeClaim", pod.namespace, name)
    if document is None:
        claim.differs(
            "the claim is not in the imported files, so a node must have a host volume with this name"
        )
        return mount._replace(kind="external")
    if csi := read_claim(pod.objects, document):
        pod.group.csi[mount.source] = csi
    elif "ReadWriteOncePod" in (modes := document["spec"]["accessModes"]).texts():
        modes.blocks(
            "several instances can use the volume at once; use the Recreate strategy and ReadWriteOnce"
        )
    return mount._replace(kind="volume")


def _files(pod: Pod, volume: Field) -> list[File] | None:
    """Return a volume's files, or None if it is not made of files."""
    if volume["configMap"] or volume["secret"] or volume["downwardAPI"]:
        files = _contents(pod, volume, 0o644)
    elif projected := volume["projected"]:
        mode = projected["defaultMode"].file_mode(0o644)
        files = [file for source in projected["sources"] for file in _contents(pod, source, mode)]
    else:
        return None
    if fs_group := pod.spec["securityContext"]["fsGroup"]:
        files = [
            file
            if file.mode & 0o004
            else file._replace(mode=file.mode | _GROUP_READ, gid=fs_group.integer())
            for file in files
        ]
    # A later source replaces the file of an earlier one.
    return list({file.target: file for file in files}.values())


def _contents(pod: Pod, volume: Field, mode: int) -> list[File]:
    """Return a source's files, with targets that are relative to the volume."""
    source = volume["secret"] or volume["configMap"] or volume["downwardAPI"]
    if not source:
        volume.skip("there is no Kubernetes API; tasks have workload identities instead")
        return []
    mode = source["defaultMode"].file_mode(mode)
    chosen = {_relative(item["path"]): item for item in source["items"]}
    if volume["downwardAPI"]:
        facts = {path: fact(pod, item, pod.spec) for path, item in chosen.items()}
        for path in (path for path, value in facts.items() if value is None):
            chosen[path].skip("this value is not available to tasks")
        return [
            File(path, value, chosen[path]["mode"].file_mode(mode))
            for path, value in facts.items()
            if value is not None
        ]
    keys = [item["key"].required() for item in chosen.values()]
    items = pod.items("Secret" if volume["secret"] else "ConfigMap", source, keys)
    if not chosen:
        return [File(_relative(source, key), item, mode) for key, item in items.items()]
    return [
        File(path, items[item["key"].text()], item["mode"].file_mode(mode))
        for path, item in chosen.items()
        if item["key"].text() in items
    ]


def _relative(origin: Field, path: str = "") -> str:
    path = posixpath.normpath(path or origin.required())
    if path.startswith("/") or path.split("/")[0] in (".", ".."):
        raise origin.error("has a file name that leads outside the volume")
    return path


def _add_files(
    files: list[File], entry: Field, mount: Mount, pod: Pod, container: Container
) -> None:
    """Mount one file, or the files as one read-only directory, which hides what the image has there."""
    if single := [file for file in files if file.target == mount.subpath]:
        mounted = [single[0]._replace(target=mount.target)]
    elif below := [
        file for file in files if not mount.subpath or file.target.startswith(f"{mount.subpath}/")
    ]:
        directory = _directory_mount(below, entry, mount, pod)
        mounted = [
            file._replace(
                target=posixpath.join(
                    posixpath.normpath(mount.target), file.target.removeprefix(f"{mount.subpath}/")
                ),
                copied_with=directory,
            )
            for file in below
        ]
    else:
        if mount.subpath:
            entry.differs("subPath matches no item in the volume, so it is an empty directory")
        container.mounts.append(mount._replace(read_only=not _has_nested(entry, pod)))
        return
    if any(map(_is_unusable_program, mounted)):
        entry.blocks(
            "a program that is mounted from or with a Secret cannot be executed; "
            "pass it to its interpreter, or move it to a ConfigMap volume"
        )
    container.files += mounted


def _is_unusable_program(file: File) -> bool:
    """The secrets directory is mounted with noexec."""
    content = file.content.content if isinstance(file.content, Secret) else file.content
    is_private = isinstance(file.content, Secret) or (
        file.copied_with is not None and file.copied_with.kind != "sandbox"
    )
    is_program = isinstance(content, bytes) and content.startswith(_PROGRAM_STARTS)
    return is_private and is_program and bool(file.mode & 0o111)


def _has_nested(entry: Field, pod: Pod) -> bool:
    """Docker cannot create a mount point in a read-only directory."""
    target = posixpath.normpath(entry["mountPath"].text())
    siblings = next(
        spec["volumeMounts"] for spec in pod.containers if entry in spec["volumeMounts"]
    )
    return any(
        sibling["mountPath"].text().startswith(f"{target}/")
        for sibling in siblings
        if sibling is not entry
    )


def _directory_mount(files: list[File], entry: Field, mount: Mount, pod: Pod) -> Mount | None:
    """Return None if the files must be mounted one by one."""
    has_secrets = any(isinstance(file.content, Secret) for file in files)
    size = sum(len(file.content) for file in files if isinstance(file.content, bytes))
    if _has_nested(entry, pod):
        reason = "another volume is mounted inside it"
    elif has_secrets and size > MAX_DIRECTORY:
        reason = "it has secrets and is over 256 KiB"
    else:
        kind: Literal["scratch", "sandbox"] = "scratch" if has_secrets else "sandbox"
        return Mount(kind, mount.source, posixpath.normpath(mount.target), read_only=True)
    entry.blocks(f"the image's files in this directory stay visible, because {reason}")
    return None
