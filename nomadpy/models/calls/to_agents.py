"""Calls to the client that has an allocation or a host volume."""

from nomadpy.models.calls.base import Call


class NodeRead(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A call to one node. If `node_id` and `alloc_id` are both empty, the local node serves it.

    Here and in the requests below, `namespace` is where the caller expects the allocation. It determines the error for callers
    that cannot see it.
    """

    node_id: str = ""
    alloc_id: str = ""
    token: str = ""
    namespace: str = ""
    flags: dict[str, str] = {}


class ClientMetaApply(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Updates node metadata. A value of None removes the key."""

    node_id: str = ""
    token: str = ""
    meta: dict[str, str | None] = {}


class AllocSignal(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Signals a task, or all tasks if `task` is ""."""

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
    """FS.List, FS.Stat, FS.Cat, FS.ReadAt and FS.Stream.

    `path` is relative to the allocation directory, and `origin` is start or end. `plain` streams raw bytes instead of JSON
    frames.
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
    """Reads a task's log. `type` is stdout or stderr."""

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
    """Alloc.Exec. The stream then carries the WebSocket's JSON messages, one per chunk.

    If `action` is set, that action runs instead of a command.
    """

    alloc_id: str
    task: str
    command: list[str] = []
    action: str = ""
    tty: bool = False
    token: str = ""
    namespace: str = ""


class PortForwardStart(ExecStart, frozen=True, kw_only=True, omit_defaults=True):
    """ClientAlloc.PortForward, which is authorized as an exec session in all of the allocation's tasks. port: a label or a number."""

    port: str


class ClientHostVolumeCreateRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """ClientHostVolume.Create: create a volume with one of the node's plugins. Idempotent for a given ID.

    Capacities are in bytes, and 0 means unspecified. If `host_path` is "", the node chooses it.
    `arrival_time` is when the move or recovery to this node started. Data from before then is set aside.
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
    arrival_time: int = 0
    may_share_name: bool = False
    """Whether the servers can handle another namespace's volume with this name on the node."""


class ClientHostVolumeCreateReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A created volume's path and capacity. The capacity is 0 if the plugin does not limit it."""

    volume_name: str
    volume_id: str
    host_path: str
    capacity_bytes: int = 0


class ClientHostVolumeRegisterRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """ClientHostVolume.Register: adopt an existing directory as a volume."""

    id: str
    name: str
    node_id: str
    host_path: str
    namespace: str = "default"
    capacity_bytes: int = 0
    parameters: dict[str, str] = {}
    may_share_name: bool = False


class ClientHostVolumeDeleteRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """ClientHostVolume.Delete: delete a volume and its data. Deleting a missing volume succeeds.

    A registered volume has no `plugin_id`, and its directory is kept. So is a volume that arrived before `arrival_time`.
    """

    id: str
    name: str
    node_id: str
    plugin_id: str = ""
    namespace: str = "default"
    host_path: str = ""
    parameters: dict[str, str] = {}
    arrival_time: int = 0


class ClientHostVolumeDeleteReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    """What was deleted."""

    volume_name: str
    volume_id: str


class RelayedRead(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A server's own read of an allocation whose node is connected only to the receiving server."""

    node_id: str = ""
    method: str = ""
    read: NodeRead = NodeRead()
