"""Import `subPath` and `subPathExpr`, without moving a deployed workload away from its data."""

import posixpath

from nomadpy.importers.kubernetes.objects import name_of
from nomadpy.importers.kubernetes.pod import Pod
from nomadpy.importers.model import Mount, slug
from nomadpy.importers.source import Field


def checked_subpath(field: Field, path: str) -> str:
    """Return a path inside a volume in its normal form, or "" for the whole volume."""
    if path.startswith("/") or ".." in path.split("/"):
        raise field.error("must be a relative path that stays inside the volume")
    normal = posixpath.normpath(path)
    return "" if normal == "." else normal


def narrowed(pod: Pod, entry: Field, mount: Mount, subpath: str) -> Mount:
    """Return the mount of a part of a volume. entry: its item in `volumeMounts`."""
    if not subpath:
        return mount
    if entry["subPathExpr"].text() and _is_deployed_whole(pod, mount):
        entry["subPathExpr"].blocks(
            "the deployed job keeps its data at the top of the volume, so the whole volume stays mounted; "
            "to use the subdirectory, stop the job, move the data there, and purge the job"
        )
        return mount
    if mount.kind == "host":
        return mount._replace(source=posixpath.join(mount.source, subpath))
    if mount.kind != "scratch" and (separate := _separate_volume(pod, entry["subPath"], mount)):
        return separate
    return mount._replace(subpath=subpath)


def _is_deployed_whole(pod: Pod, mount: Mount) -> bool:
    whole = posixpath.normpath(mount.target), mount.source
    deployed = pod.destination.mounts.get(pod.group.name, ())
    return any((old.target, old.location) == whole for old in deployed)


def _separate_volume(pod: Pod, subpath: Field, mount: Mount) -> Mount | None:
    """Some imports store a subdirectory in a volume of its own, named after both. Return its mount if there is one."""
    if not subpath.text() or mount.source in pod.group.csi:
        return None
    name = slug(mount.source, subpath.text())
    claims = pod.objects.peek("PersistentVolumeClaim")
    taken = {
        slug(name_of(claim)) for claim in claims if pod.objects.namespace(claim) == pod.namespace
    }
    mounted = {old.location for mounts in pod.destination.mounts.values() for old in mounts}
    if name in taken or posixpath.normpath(f"{mount.source}/{subpath.text()}") in mounted:
        return None
    if name in mounted:
        subpath.differs(f'its data stays in the separate volume "{name}", where the stack has it')
    elif name in pod.destination.volumes:
        subpath.blocks(
            f'the existing volume "{name}" is mounted instead, because an earlier import may have stored this '
            "subdirectory there; if it holds other data, rename the claim"
        )
    else:
        return None
    original = posixpath.normpath(f"{mount.original or mount.source}/{subpath.text()}")
    return mount._replace(source=name, original=original)
