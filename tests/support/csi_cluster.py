"""Jobs and volumes for the example CSI plugin, on real clusters."""

import sys
from pathlib import Path

from nomadpy.demo.client import until
from tests.support.real_cluster import group, job

PLUGIN = Path(__file__).resolve().parents[2] / "docs/plugins/directory_csi.py"
WRITER = {"AccessMode": "single-node-writer", "AttachmentMode": "file-system"}
SHORT_HEARTBEAT_CONFIG = 'server {\n  min_heartbeat_ttl = "2s"\n  heartbeat_grace = "6s"\n}\n'


def start_plugin(cluster):
    """Run the plugin on every client, with its storage in the cluster's directory."""
    arguments = [str(PLUGIN), str(cluster.folder / "storage"), "${node.unique.name}"]
    task = {
        "Name": "plugin",
        "Driver": "raw_exec",
        "Config": {"command": sys.executable, "args": arguments},
        "Resources": {"CPU": 20, "MemoryMB": 200},
        "LogConfig": {"MaxFiles": 1, "MaxFileSizeMB": 1},
        "CSIPluginConfig": {"ID": "directory", "Type": "monolith"},
    }
    cluster.any_api.put("/v1/jobs", {"Job": job("directory", group(task), kind="system")})
    await_plugin(cluster, len(cluster.clients))


def await_plugin(cluster, nodes):
    until(
        lambda: (
            [p["NodesHealthy"] for p in cluster.any_api.get("/v1/plugins", type="csi")] == [nodes]
        ),
        seconds=90,
        what="the plugin to become healthy",
    )


def with_volume(task, source, destination="data"):
    task["VolumeMounts"] = [{"Volume": "data", "Destination": destination}]
    return group(task, Volumes={"data": {"Type": "csi", "Source": source, **WRITER}})
