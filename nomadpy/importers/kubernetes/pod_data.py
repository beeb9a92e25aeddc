"""Import the data that a container gets from other objects: environment variables, files, and volumes."""

from __future__ import annotations

import posixpath
import re

from nomadpy.importers.docker import NEEDS_VOLUMES
from nomadpy.importers.kubernetes.claims import existing_volume, read_claim
from nomadpy.importers.kubernetes.downward import fact
from nomadpy.importers.kubernetes.pod import Pod
from nomadpy.importers.model import Container, File, Mount, Secret, identifier, slug
from nomadpy.importers.source import Field

MAX_VALUE = 1024 * 1024
MAX_DIRECTORY = 256 * 1024
"""Such directories share the task's small secrets directory."""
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
        if name in pod.claims:
            container.mounts.append(
                _part(
                    mount._replace(
                        kind="member",
                        source=pod.claims[name],
                        original=f"{name} of {pod.group.name}",
                    ),
                    entry,
                    pod,
                )
            )
        elif name in volumes:
            _add_volume(pod, volumes[name], entry, mount, container)
        else:
            raise entry["name"].invalid("the name of one of the pod's volumes")


def _add_volume(pod: Pod, volume: Field, entry: Field, mount: Mount, container: Container) -> None:
    if volume["configMap"] or volume["secret"] or volume["downwardAPI"]:
        container.files += _mounted(_contents(pod, volume, 0o644), entry, mount, pod)
    elif projected := volume["projected"]:
        mode = projected["defaultMode"].file_mode(0o644)
        files = [file for source in projected["sources"] for file in _contents(pod, source, mode)]
        container.files += _mounted(files, entry, mount, pod)
    elif claim := volume["persistentVolumeClaim"]:
        name = claim["claimName"].required()
        mount = mount._replace(
            source=slug(name), original=name, read_only=claim["readOnly"].flag() or mount.read_only
        )
        if document := pod.objects.find("PersistentVolumeClaim", pod.namespace, name):
            if csi := read_claim(pod.objects, document):
                pod.group.csi[mount.source] = csi
        else:
            claim.differs(
                "the claim is not in the imported files, so a node must have a host volume with this name"
            )
        mount = mount._replace(kind="volume" if document else "external")
        container.mounts.append(_part(mount, entry, pod))
    elif host := volume["hostPath"]:
        host.differs(NEEDS_VOLUMES)
        path = posixpath.join(host["path"].required(), *entry["subPath"].texts())
        container.mounts.append(mount._replace(kind="host", source=path))
    elif csi := existing_volume(volume):
        volume.differs(f'a CSI plugin with the ID "{csi.plugin}" must be running')
        # Pods that name the same storage share one volume.
        name = slug(csi.plugin.partition(".")[0], identifier(csi.external_id))
        pod.group.csi[name] = csi
        read_only = any(
            child["readOnly"].flag() for child in volume.children() if not child.is_text
        )
        mount = Mount("external", name, mount.target, mount.read_only or read_only)
        container.mounts.append(_part(mount, entry, pod))
    elif set(volume.entries()) <= {"name", "emptyDir"}:
        volume["emptyDir"].accept(medium="")
        volume["emptyDir"]["sizeLimit"].approximate("the directory has no size limit of its own")
        container.mounts.append(_part(mount, entry, pod))
    else:
        entry.skip("this volume type is not supported")


def _part(mount: Mount, entry: Field, pod: Pod) -> Mount:
    if not entry["subPath"].text():
        return mount
    if mount.kind != "scratch" and mount.source in pod.group.csi:
        raise entry["subPath"].error("is not supported on a CSI volume; mount the whole volume")
    entry["subPath"].differs("the subdirectory becomes a separate volume")
    part = entry["subPath"].text()
    original = posixpath.normpath(f"{mount.original or mount.source}/{part}")
    return mount._replace(source=slug(mount.source, part), original=original)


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


def _mounted(files: list[File], entry: Field, mount: Mount, pod: Pod) -> list[File]:
    """Mount the files as one read-only directory, which hides what the image has there."""
    if part := entry["subPath"].text():
        selected = [file._replace(target=mount.target) for file in files if file.target == part]
        if not selected:
            entry.skip("subPath does not match any item in the volume")
        return selected
    target = posixpath.normpath(mount.target)
    containers = (*pod.spec["containers"], *pod.spec["initContainers"])
    siblings = next(
        list(container["volumeMounts"])
        for container in containers
        if entry in container["volumeMounts"]
    )
    # Docker cannot create a mount point in a read-only directory.
    has_nested = any(
        sibling["mountPath"].text().startswith(f"{target}/")
        for sibling in siblings
        if sibling is not entry
    )
    is_large = (
        sum(len(file.content) for file in files if isinstance(file.content, bytes)) > MAX_DIRECTORY
    )
    directory_mount = (
        None if has_nested or is_large else mount._replace(target=target, read_only=True)
    )
    if directory_mount is None:
        reason = "another volume is mounted inside it" if has_nested else "it is over 256 KiB"
        entry.differs(f"the image's files in this directory stay visible, because {reason}")
    return [
        file._replace(target=posixpath.join(target, file.target), copied_with=directory_mount)
        for file in files
    ]
