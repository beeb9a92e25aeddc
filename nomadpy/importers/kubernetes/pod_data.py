"""Import the data that a container gets from other objects: environment variables, files, and volumes."""

from __future__ import annotations

import posixpath
import re
from dataclasses import dataclass, field

from nomadpy.importers.docker import NEEDS_VOLUMES
from nomadpy.importers.kubernetes.objects import Objects, data_of
from nomadpy.importers.model import Container, File, Group, Mount, Secret, reference, slug
from nomadpy.importers.source import Field

MAX_VALUE = 1024 * 1024
_VARIABLE = re.compile(r"\$\$|\$\(([^()]*)\)")


@dataclass
class Pod:
    """A pod template being imported.

    claims: the volume for each claim template. ports: maps pod port names to labels.
    """

    objects: Objects
    namespace: str
    spec: Field
    group: Group
    labels: dict[str, str]
    claims: dict[str, str] = field(default_factory=dict)
    ports: dict[str, str] = field(default_factory=dict)

    def port(self, port: Field) -> str:
        """The label of a port that is given by its number or name."""
        if port.required().isdecimal():
            return self.group.port(port.integer(least=1, most=65535))
        if port.text() not in self.ports:
            raise port.invalid("a port number or the name of a container port")
        return self.ports[port.text()]

    def items(self, kind: str, source: Field, keys: list[str]) -> dict[str, bytes | Secret]:
        """Items of the ConfigMap or Secret that `source` names; all without `keys`. The user supplies what the files lack."""
        name = (source["secretName"] or source["name"]).required()
        optional = source["optional"].flag()
        document = self.objects.find(kind, self.namespace, name)
        prefix = name.replace("-", "_")
        if document is None:
            if optional:
                source.skip(f"this optional {kind} is not in the imported files")
                return {}
            if not keys:
                raise source.error(
                    f'requires every key of {kind} "{name}"; add the file that defines it'
                )
            return {key: Secret(f"{prefix}__{key}", None, f"{kind}/{name}/{key}") for key in keys}
        data = data_of(document)
        if not optional and (missing := [key for key in keys if key not in data]):
            raise source.error(
                f'requires key "{missing[0]}", which is missing from {kind} "{name}"'
            )
        return {
            key: Secret(f"{prefix}__{key}", value, f"{kind}/{name}/{key}")
            if kind == "Secret"
            else value
            for key, value in data.items()
            if key in keys or not keys
        }


def expand(text: Field, env: dict[str, str]) -> str:
    """Replace `$(NAME)` where it is known, and `$$` by `$`."""
    if sum(len(env.get(name, "")) for name in _VARIABLE.findall(text.text())) > MAX_VALUE:
        raise text.error("exceeds 1 MiB after variable expansion")
    return _VARIABLE.sub(
        lambda one: "$" if one[1] is None else env.get(one[1], one[0]), text.text()
    )


def add_environment(pod: Pod, spec: Field, container: Container) -> None:
    """`envFrom`, then `env` in its order."""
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
        elif fact := _fact(pod, origin["fieldRef"]):
            env[name] = fact
        else:
            entry.skip("this value is not available to tasks")


def _as_text(item: bytes | Secret, container: Container, entry: Field) -> str:
    content = (item.content or b"") if isinstance(item, Secret) else item
    text = content.decode(errors="ignore")
    if "\0" in text or text.encode() != content:
        raise entry.error("puts binary data in an environment variable; mount it as a file instead")
    return container.reveal(item) if isinstance(item, Secret) else text


def _fact(pod: Pod, source: Field) -> str:
    source.ignore("apiVersion")
    group, node = pod.group, reference("attr.unique.network.ip-address")
    path = source["fieldPath"].text()
    if path == "status.podIP" and group.network != "host":
        # Tasks are told their address along with a port.
        return reference(f"NOMAD_ALLOC_IP_{next(iter(group.ports), '') or group.port(0)}")
    facts = {
        "metadata.name": group.hostname or f"{group.name}-{reference('NOMAD_SHORT_ALLOC_ID')}",
        "metadata.namespace": reference("NOMAD_NAMESPACE"),
        "metadata.uid": reference("NOMAD_ALLOC_ID"),
        "spec.nodeName": reference("node.unique.name"),
        "status.hostIP": node,
        "status.podIP": node,
        **{f"metadata.labels['{key}']": value for key, value in pod.labels.items()},
    }
    return facts.get(path, "")


def add_mounts(pod: Pod, spec: Field, container: Container) -> None:
    """`volumeMounts`."""
    volumes = {one["name"].required(): one for one in pod.spec["volumes"]}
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
                )
            )
        elif name in volumes:
            _add_volume(pod, volumes[name], entry, mount, container)
        else:
            raise entry["name"].invalid("the name of one of the pod's volumes")


def _add_volume(pod: Pod, volume: Field, entry: Field, mount: Mount, container: Container) -> None:
    if volume["configMap"] or volume["secret"]:
        container.files += _files(pod, volume, entry, 0o644)
    elif projected := volume["projected"]:
        for source in projected["sources"]:
            container.files += _files(pod, source, entry, projected["defaultMode"].file_mode(0o644))
    elif claim := volume["persistentVolumeClaim"]:
        name = claim["claimName"].required()
        mount = mount._replace(
            source=slug(name), original=name, read_only=claim["readOnly"].flag() or mount.read_only
        )
        if document := pod.objects.find("PersistentVolumeClaim", pod.namespace, name):
            read_claim(document)
        else:
            claim.differs(
                "the claim is not in the imported files, so a node must have a host volume with this name"
            )
        container.mounts.append(
            _part(mount._replace(kind="volume" if document else "external"), entry)
        )
    elif host := volume["hostPath"]:
        host.differs(NEEDS_VOLUMES)
        path = posixpath.join(host["path"].required(), *entry["subPath"].texts())
        container.mounts.append(mount._replace(kind="host", source=path))
    elif set(volume.entries()) <= {"name", "emptyDir"}:
        volume["emptyDir"].accept(medium="")
        container.mounts.append(_part(mount, entry))
    else:
        entry.skip("this volume type is not supported")


def _part(mount: Mount, entry: Field) -> Mount:
    if not entry["subPath"].text():
        return mount
    entry["subPath"].differs("the subdirectory becomes a separate volume")
    part = entry["subPath"].text()
    original = posixpath.normpath(f"{mount.original or mount.source}/{part}")
    return mount._replace(source=slug(mount.source, part), original=original)


def read_claim(claim: Field) -> None:
    """Report how a host volume differs from a claim."""
    claim.ignore("apiVersion", "kind", "status")
    spec = claim["spec"]
    spec.accept(volumeMode="Filesystem")
    spec["resources"].skip("the volume is a directory on a single node and has no size limit")
    if any(mode.endswith("Many") for mode in spec["accessModes"].texts()):
        spec["accessModes"].differs("all pods that use the volume run on its node")


def _files(pod: Pod, volume: Field, entry: Field, mode: int) -> list[File]:
    source = volume["secret"] or volume["configMap"]
    if not source:
        return []
    mode = source["defaultMode"].file_mode(mode)
    chosen = {
        one["path"].required(): (one["key"].required(), one["mode"].file_mode(mode))
        for one in source["items"]
    }
    target, part = entry["mountPath"].text(), entry["subPath"].text()
    keys = [key for key, _ in chosen.values()]
    items = pod.items("Secret" if volume["secret"] else "ConfigMap", source, keys)
    paths = chosen or {key: (key, mode) for key in items}
    if part and part not in paths:
        entry.skip("subPath does not match any item in the volume")
    return [
        File(target if part else posixpath.join(target, path), items[key], its_mode)
        for path, (key, its_mode) in paths.items()
        if key in items and part in ("", path)
    ]
