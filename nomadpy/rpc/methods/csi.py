"""CSIVolume.*, CSIPlugin.* and ClientCSI.*: CSI volumes, their snapshots, and storage plugins."""

import msgspec

from nomadpy.models import calls
from nomadpy.models.envelope import Answer
from nomadpy.rpc.authorization import Needs, in_listed_namespaces, with_plugins
from nomadpy.rpc.method import AGENTS, SERVERS, Method, read, write

PLUGIN_TIMEOUT_S = 120.0
"""The deadline of one call to a plugin, as on Nomad."""
ONE_CALL_S = PLUGIN_TIMEOUT_S + 10.0
TWO_CALLS_S = 2 * ONE_CALL_S
"""How long servers wait for operations such as unpublish and unstage, or validate and expand."""

_LIST: Needs = (
    "namespace:csi-list-volume",
    "namespace:csi-read-volume",
    "namespace:csi-mount-volume",
    "namespace:list-jobs",
)
_WRITE: Needs = ("namespace:csi-write-volume",)


def _plugin_write[Q: msgspec.Struct](name: str, request: type[Q]) -> Method[Q, Answer]:
    return write(name, request, *_WRITE, slow=True, authorize=with_plugins, node_wait_s=TWO_CALLS_S)


LIST = read("CSIVolume.List", *_LIST, authorize=in_listed_namespaces)
LIST_EXTERNAL = read("CSIVolume.ListExternal", *_LIST, authorize=with_plugins)
LIST_SNAPSHOTS = Method(
    name="CSIVolume.ListSnapshots",
    request=calls.CSISecretRead,
    reply=Answer,
    where="read",
    needs=_LIST,
    authorize=with_plugins,
)
GET = read(
    "CSIVolume.Get",
    "namespace:csi-read-volume",
    "namespace:csi-mount-volume",
    "namespace:read-job",
)
REGISTER = _plugin_write("CSIVolume.Register", calls.CSIVolumeWrite)
CREATE = _plugin_write("CSIVolume.Create", calls.CSIVolumeWrite)
DEREGISTER = write("CSIVolume.Deregister", calls.Write, *_WRITE)
DELETE = _plugin_write("CSIVolume.Delete", calls.CSISecretWrite)
UNPUBLISH = write(
    "CSIVolume.Unpublish",
    calls.Write,
    "namespace:csi-mount-volume",
    slow=True,
    authorize=with_plugins,
)
CREATE_SNAPSHOT = _plugin_write("CSIVolume.CreateSnapshot", calls.CSISnapshotWrite)
DELETE_SNAPSHOT = _plugin_write("CSIVolume.DeleteSnapshot", calls.CSISecretWrite)

LIST_PLUGINS = read("CSIPlugin.List", "plugin:list")
GET_PLUGIN = read("CSIPlugin.Get", "plugin:read")

# From clients.
CLAIM = Method(
    name="CSIVolume.Claim",
    request=calls.CSIClaimRequest,
    reply=calls.CSIClaimReply,
    where="leader",
    roles=AGENTS,
)
CHECK_STEP = Method(
    name="CSIVolume.CheckStep",
    request=calls.CSIStep,
    reply=calls.Empty,
    where="leader",
    roles=AGENTS,
)
CHECK_PLUGIN = Method(
    name="CSIPlugin.Check",
    request=calls.CSIPluginCheck,
    reply=calls.Empty,
    where="leader",
    roles=AGENTS,
)

# From servers.
CONTROLLER = Method(
    name="ClientCSI.Controller",
    request=calls.CSIControllerCall,
    reply=calls.CSIControllerReply,
    where="node",
    roles=SERVERS,
    node_wait_s=ONE_CALL_S,
)
UNMOUNT = Method(
    name="ClientCSI.Unmount",
    request=calls.CSINodeCall,
    reply=calls.Empty,
    where="node",
    roles=SERVERS,
    node_wait_s=TWO_CALLS_S,
)
EXPAND = Method(
    name="ClientCSI.Expand",
    request=calls.CSINodeCall,
    reply=calls.Empty,
    where="node",
    roles=SERVERS,
    node_wait_s=ONE_CALL_S,
)
