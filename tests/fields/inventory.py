"""List the fields that users can write, from the schemas that the parsers use."""

import functools
import typing
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import msgspec

from nomadpy.agent.drivers.docker.policy import DockerPolicy, DockerTaskConfig
from nomadpy.agent.drivers.exec_config import ExecTaskConfig
from nomadpy.agent.drivers.exec_plugin_settings import ExecPolicy
from nomadpy.agent.drivers.java.config import JavaPolicy, JavaTaskConfig
from nomadpy.agent.drivers.podman.config import PodmanPolicy, PodmanTaskConfig
from nomadpy.agent.drivers.qemu.config import QemuPolicy, QemuTaskConfig
from nomadpy.agent.drivers.raw_exec import RawExecPolicy
from nomadpy.agent.drivers.raw_exec_config import RawExecTaskConfig
from nomadpy.cli.files import csi_spec, volume_spec
from nomadpy.config.integrations.consul import Consul
from nomadpy.config.integrations.identities import DefaultIdentity
from nomadpy.config.integrations.vault import VaultCluster
from nomadpy.config.keyring import Transit
from nomadpy.config.model import Settings
from nomadpy.jobspec.hcl import schema as hcl
from nomadpy.models.csi.volume import CSIVolume
from nomadpy.models.jobs.job import Job
from nomadpy.models.nodes.host_volume import HostVolume

DRIVERS = {
    "docker": (DockerTaskConfig, DockerPolicy),
    "exec": (ExecTaskConfig, ExecPolicy),
    "java": (JavaTaskConfig, JavaPolicy),
    "podman": (PodmanTaskConfig, PodmanPolicy),
    "qemu": (QemuTaskConfig, QemuPolicy),
    "raw_exec": (RawExecTaskConfig, RawExecPolicy),
}
_DECODED_LATER = {
    "agent.consul": Consul,
    "agent.vault": VaultCluster,
    "agent.vault.default_identity": DefaultIdentity,
    "agent.keyring": Transit,
}
"""Blocks that `Settings` keeps as plain maps."""


@dataclass(frozen=True)
class Field:
    """A field at one place in a file.

    struct, attribute: where the program keeps it; `struct` is None if the parser rewrites it as other fields.
    steps: for a job field, the schema entries that lead to it.
    """

    path: str
    struct: type[msgspec.Struct] | None = None
    attribute: str = ""
    steps: tuple[hcl.Field, ...] = ()

    @property
    def info(self) -> msgspec.structs.FieldInfo:
        return next(info for info in _infos(self.struct) if info.name == self.attribute)

    @property
    def default(self) -> Any:
        """The value that the program sees when the field is not set."""
        if self.info.default_factory is not msgspec.NODEFAULT:
            return self.info.default_factory()
        return None if self.info.required else self.info.default


@functools.cache
def all_fields() -> list[Field]:
    """Return every field. One in a block that may appear at several places is listed at each."""
    fields = [*job_fields(), *_volume_fields()]
    fields += [
        field for field in _struct_fields("agent", Settings) if field.path not in _DECODED_LATER
    ]
    for path, struct in _DECODED_LATER.items():
        fields += _struct_fields(path, struct)
    for name, (config, policy) in DRIVERS.items():
        fields += _struct_fields(f"config.{name}", config)
        fields += _struct_fields(f"plugin.{name}", policy)
    return fields


def job_fields(
    path: str = "job", block: str = "Job", struct: Any = Job, steps: tuple[hcl.Field, ...] = ()
) -> Iterator[Field]:
    schema = hcl.schema(block)
    infos = {info.encode_name: info for info in _infos(struct)}
    for entry in filter(None, (schema.label, *schema.attributes.values(), *schema.blocks.values())):
        name, info = f"{path}.{entry.name}", infos.get(entry.wire)
        if info is None:
            yield Field(name, None, entry.name, (*steps, entry))
        elif entry.is_block and (inner := _struct_in(info.type)):
            yield from job_fields(name, entry.type, inner, (*steps, entry))
        else:
            yield Field(name, struct, info.name, (*steps, entry))


def job_blocks(block: str, struct: Any) -> Iterator[tuple[str, Any]]:
    """Yield the schema name and the struct of a block, and of each block inside it."""
    yield block, struct
    types = {info.encode_name: info.type for info in _infos(struct)}
    for entry in hcl.schema(block).blocks.values():
        if entry.is_block and (inner := _struct_in(types.get(entry.wire))):
            yield from job_blocks(entry.type, inner)


def _volume_fields() -> Iterator[Field]:
    for path, struct, names in (
        ("host_volume", HostVolume, volume_spec.FIELDS),
        ("csi_volume", CSIVolume, csi_spec.FIELDS),
    ):
        infos = {info.encode_name: info for info in _infos(struct)}
        for name, wire in names.items():
            yield from _leaves(f"{path}.{name}", struct, infos[wire])


def _struct_fields(path: str, struct: Any) -> Iterator[Field]:
    for info in _infos(struct):
        name = info.encode_name if info.encode_name.islower() else info.name
        yield from _leaves(f"{path}.{name}", struct, info)


def _leaves(path: str, struct: Any, info: msgspec.structs.FieldInfo) -> Iterator[Field]:
    if inner := _struct_in(info.type):
        yield from _struct_fields(path, inner)
    else:
        owner = next(base for base in struct.__mro__ if info.name in vars(base))
        yield Field(path, owner, info.name)


def _struct_in(kind: Any) -> Any:
    if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
        return kind
    return next(filter(None, map(_struct_in, typing.get_args(kind))), None)


_infos = functools.cache(msgspec.structs.fields)


@functools.cache
def by_path() -> dict[str, Field]:
    return {field.path: field for field in all_fields()}
