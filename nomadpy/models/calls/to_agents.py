"""Calls to the agent that has an allocation or a host volume."""

from __future__ import annotations

from nomadpy.models.calls.base import Call


class NodeRead(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A call served by one node. node_id "" with alloc_id "" is the node that was asked.

    namespace: here and in the requests below, where the caller looks for the allocation. It counts for the answer to those
    who may not see it.
    """

    node_id: str = ""
    alloc_id: str = ""
    token: str = ""
    namespace: str = ""
    flags: dict[str, str] = {}


class ClientMetaApply(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A value of None removes the key."""

    node_id: str = ""
    token: str = ""
    meta: dict[str, str | None] = {}


class AllocSignal(Call, frozen=True, kw_only=True, omit_defaults=True):
    """task "" signals all tasks."""

    alloc_id: str
    signal: str
    task: str = ""
    token: str = ""
    namespace: str = ""


class AllocRestart(Call, frozen=True, kw_only=True, omit_defaults=True):
    alloc_id: str
    task: str = ""
    all_tasks: bool = False
    token: str = ""
    namespace: str = ""


class FileRead(Call, frozen=True, kw_only=True, omit_defaults=True):
    """FS.List, FS.Stat (answers) and FS.Cat, FS.ReadAt, FS.Stream (streams).

    path is relative to the allocation directory. origin: start | end. plain: raw bytes, else framed JSON.
    """

    alloc_id: str
    path: str = "/"
    offset: int = 0
    limit: int = 0
    origin: str = "start"
    follow: bool = False
    plain: bool = False
    token: str = ""
    namespace: str = ""


class LogsRead(Call, frozen=True, kw_only=True, omit_defaults=True):
    """type: stdout | stderr."""

    alloc_id: str
    task: str
    type: str
    offset: int = 0
    origin: str = "start"
    follow: bool = False
    plain: bool = False
    token: str = ""
    namespace: str = ""


class ExecStart(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Alloc.Exec. The stream then carries the JSON messages of the wire's websocket, one a chunk.

    action: run this action of the task instead of a command.
    """

    alloc_id: str
    task: str
    command: list[str] = []
    action: str = ""
    tty: bool = False
    token: str = ""
    namespace: str = ""


class ClientHostVolumeCreateRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """ClientHostVolume.Create: make a volume on the node, by one of its plugins; made before under this id, it is answered again.

    Capacities in bytes, 0: not asked for. host_path "": the node chooses.
    """

    id: str
    name: str
    node_id: str
    plugin_id: str
    namespace: str = "default"
    host_path: str = ""
    requested_capacity_min_bytes: int = 0
    requested_capacity_max_bytes: int = 0
    parameters: dict[str, str] = {}


class ClientHostVolumeCreateReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    """host_path: where it is on the node. capacity_bytes: 0 when the plugin sets no bound."""

    volume_name: str
    volume_id: str
    host_path: str
    capacity_bytes: int = 0


class ClientHostVolumeRegisterRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """ClientHostVolume.Register: a directory that is on the node already becomes a volume there."""

    id: str
    name: str
    node_id: str
    host_path: str
    namespace: str = "default"
    capacity_bytes: int = 0
    parameters: dict[str, str] = {}


class ClientHostVolumeDeleteRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """ClientHostVolume.Delete: the volume and what its plugin made of it. One that is not there is no error.

    plugin_id "": it was registered, so its directory stays.
    """

    id: str
    name: str
    node_id: str
    plugin_id: str = ""
    namespace: str = "default"
    host_path: str = ""
    parameters: dict[str, str] = {}


class ClientHostVolumeDeleteReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    """What was deleted."""

    volume_name: str
    volume_id: str
