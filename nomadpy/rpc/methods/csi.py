"""CSIVolume.*, CSIPlugin.* and ClientCSI.*: CSI volumes, their snapshots, and storage plugins."""

from __future__ import annotations

from nomadpy.models import calls
from nomadpy.models.envelope import Answer
from nomadpy.rpc.authorization import Needs, in_listed_namespaces, with_plugins
from nomadpy.rpc.method import AGENTS, SERVERS, Method, read, write

_LIST: Needs = (
    "namespace:csi-list-volume",
    "namespace:csi-read-volume",
    "namespace:csi-mount-volume",
    "namespace:list-jobs",
)
_WRITE: Needs = ("namespace:csi-write-volume",)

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
REGISTER = write(
    "CSIVolume.Register", calls.CSIVolumeWrite, *_WRITE, slow=True, authorize=with_plugins
)
CREATE = write("CSIVolume.Create", calls.CSIVolumeWrite, *_WRITE, slow=True, authorize=with_plugins)
DEREGISTER = write("CSIVolume.Deregister", calls.Write, *_WRITE)
DELETE = write("CSIVolume.Delete", calls.CSISecretWrite, *_WRITE, slow=True, authorize=with_plugins)
UNPUBLISH = write(
    "CSIVolume.Unpublish",
    calls.Write,
    "namespace:csi-mount-volume",
    slow=True,
    authorize=with_plugins,
)
CREATE_SNAPSHOT = write(
    "CSIVolume.CreateSnapshot", calls.CSISnapshotWrite, *_WRITE, slow=True, authorize=with_plugins
)
DELETE_SNAPSHOT = write(
    "CSIVolume.DeleteSnapshot", calls.CSISecretWrite, *_WRITE, slow=True, authorize=with_plugins
)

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

# From servers.
CONTROLLER = Method(
    name="ClientCSI.Controller",
    request=calls.CSIControllerCall,
    reply=calls.CSIControllerReply,
    where="node",
    roles=SERVERS,
)
UNMOUNT = Method(
    name="ClientCSI.Unmount",
    request=calls.CSINodeCall,
    reply=calls.Empty,
    where="node",
    roles=SERVERS,
)
EXPAND = Method(
    name="ClientCSI.Expand",
    request=calls.CSINodeCall,
    reply=calls.Empty,
    where="node",
    roles=SERVERS,
)
