"""CSIVolume.* and CSIPlugin.*: placeholders, because CSI is not supported."""

from __future__ import annotations

from nomadpy.models import calls
from nomadpy.rpc.authorization import Needs, in_listed_namespaces, with_plugins
from nomadpy.rpc.method import read, write

_LIST: Needs = (
    "namespace:csi-list-volume",
    "namespace:csi-read-volume",
    "namespace:csi-mount-volume",
    "namespace:list-jobs",
)

LIST = read("CSIVolume.List", *_LIST, authorize=in_listed_namespaces)
LIST_EXTERNAL = read("CSIVolume.ListExternal", *_LIST)
LIST_SNAPSHOTS = read("CSIVolume.ListSnapshots", *_LIST)
GET = read(
    "CSIVolume.Get",
    "namespace:csi-read-volume",
    "namespace:csi-mount-volume",
    "namespace:read-job",
)
REGISTER = write(
    "CSIVolume.Register", calls.Write, "namespace:csi-write-volume", authorize=with_plugins
)
UNPUBLISH = write(
    "CSIVolume.Unpublish", calls.Write, "namespace:csi-mount-volume", authorize=with_plugins
)

LIST_PLUGINS = read("CSIPlugin.List", "plugin:list")
GET_PLUGIN = read("CSIPlugin.Get", "plugin:read")
