#!/usr/bin/env python3
"""A small CSI plugin for tests and examples. Each volume is a directory that every node can reach.

Usage: directory_csi.py STORAGE_DIRECTORY NODE_ID [ZONE]. It listens on $CSI_ENDPOINT and must run as root, to bind mount.

Detaching a volume from a node that still has it mounted fences that node: the volume continues as a copy, and the node's
writes go to a directory that is no longer part of it. A volume with the parameter `password` requires that secret, and one
with `multi_attach = "true"` can be attached to any number of nodes, whatever its access mode.
"""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import hashlib
import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from google.protobuf import json_format
from grpclib.const import Cardinality, Handler, Status
from grpclib.exceptions import GRPCError
from grpclib.server import Server

from nomadpy.agent.csi.grpc_client import message_types, specification, to_dict

Message = dict[str, Any]

DEFAULT_BYTES = 1 << 30
CONTROLLER_RPCS = """CREATE_DELETE_VOLUME PUBLISH_UNPUBLISH_VOLUME LIST_VOLUMES CREATE_DELETE_SNAPSHOT LIST_SNAPSHOTS
CLONE_VOLUME EXPAND_VOLUME""".split()
REQUIRED = {
    "CreateVolume": "name volume_capabilities",
    "DeleteVolume": "volume_id",
    "ControllerPublishVolume": "volume_id node_id volume_capability",
    "ControllerUnpublishVolume": "volume_id",
    "ValidateVolumeCapabilities": "volume_id volume_capabilities",
    "CreateSnapshot": "name source_volume_id",
    "DeleteSnapshot": "snapshot_id",
    "ControllerExpandVolume": "volume_id capacity_range",
    "NodeStageVolume": "volume_id staging_target_path volume_capability",
    "NodeUnstageVolume": "volume_id staging_target_path",
    "NodePublishVolume": "volume_id target_path volume_capability",
    "NodeUnpublishVolume": "volume_id target_path",
    "NodeExpandVolume": "volume_id volume_path",
}


class Plugin:
    """Each CSI method is a method in snake case. They run under a lock that all nodes share."""

    def __init__(self, storage: Path, node_id: str, zone: str) -> None:
        self.storage, self.node_id, self.zone = storage, node_id, zone
        self.state: Message = {}
        storage.mkdir(parents=True, exist_ok=True)
        with self.locked():
            self.state["nodes"][node_id] = zone

    @contextlib.contextmanager
    def locked(self) -> Iterator[None]:
        path = self.storage / "state.json"
        with (self.storage / "lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            empty = {"nodes": {}, "volumes": {}, "snapshots": {}}
            self.state = json.loads(path.read_text()) if path.exists() else empty
            yield
            path.with_suffix(".new").write_text(json.dumps(self.state))
            path.with_suffix(".new").replace(path)

    def find(self, kind: str, key: str) -> Message:
        if key not in self.state[kind]:
            raise GRPCError(Status.NOT_FOUND, f"{key} is not one of the {kind}")
        return self.state[kind][key]

    def volume(self, request: Message) -> Message:
        volume = self.find("volumes", request["volume_id"])
        given = request.get("secrets", {}).get("password", "")
        if volume["password"] not in ("", given):
            raise GRPCError(Status.PERMISSION_DENIED, f"wrong password {given}")
        return volume

    def copy(self, source: str, target: str) -> None:
        shutil.rmtree(self.storage / target, ignore_errors=True)
        subprocess.run(["cp", "-a", self.storage / source, self.storage / target], check=True)

    # -- Identity ---------------------------------------------------------------------------------------

    def get_plugin_info(self, request: Message) -> Message:
        return {"name": "directory.csi.example.com", "vendor_version": "1.0.0"}

    def get_plugin_capabilities(self, request: Message) -> Message:
        services = ("CONTROLLER_SERVICE", "VOLUME_ACCESSIBILITY_CONSTRAINTS")
        listed = [{"service": {"type": name}} for name in services]
        return {"capabilities": [*listed, {"volume_expansion": {"type": "ONLINE"}}]}

    def probe(self, request: Message) -> Message:
        return {"ready": True}

    # -- Controller -------------------------------------------------------------------------------------

    def controller_get_capabilities(self, request: Message) -> Message:
        return {"capabilities": [{"rpc": {"type": name}} for name in CONTROLLER_RPCS]}

    def create_volume(self, request: Message) -> Message:
        volume_id = new_id("vol", request["name"])
        size = int(request.get("capacity_range", {}).get("required_bytes", 0))
        if volume_id not in self.state["volumes"]:
            source = request.get("volume_content_source", {})
            for kind, named in source.items():
                self.find(f"{kind}s", named[f"{kind}_id"])
                self.copy(named[f"{kind}_id"], volume_id)
            (self.storage / volume_id).mkdir(exist_ok=True)
            (self.storage / volume_id).chmod(0o777)
            parameters = request.get("parameters", {})
            zones = request.get("accessibility_requirements", {}).get("requisite", [])
            shown = {"volume_id": volume_id, "capacity_bytes": size or DEFAULT_BYTES}
            self.state["volumes"][volume_id] = {
                "shown": shown
                | {"accessible_topology": zones[:1]}
                | ({"content_source": source} if source else {}),
                "password": parameters.get("password", ""),
                "multi_attach": parameters.get("multi_attach") == "true",
                "attached": [],
                "staged": [],
            }
        shown = self.state["volumes"][volume_id]["shown"]
        if size > shown["capacity_bytes"]:
            raise GRPCError(Status.ALREADY_EXISTS, "a smaller volume has this name")
        return {"volume": shown}

    def delete_volume(self, request: Message) -> Message:
        if request["volume_id"] in self.state["volumes"]:
            if self.volume(request)["attached"]:
                raise GRPCError(Status.FAILED_PRECONDITION, "the volume is attached")
            del self.state["volumes"][request["volume_id"]]
            shutil.rmtree(self.storage / request["volume_id"])
        return {}

    def controller_publish_volume(self, request: Message) -> Message:
        volume, node = self.volume(request), request["node_id"]
        self.find("nodes", node)
        exclusive = request["volume_capability"]["access_mode"]["mode"].startswith("SINGLE")
        if exclusive and not volume["multi_attach"] and set(volume["attached"]) - {node}:
            raise GRPCError(Status.FAILED_PRECONDITION, f"attached to {volume['attached']}")
        volume["attached"] = sorted({*volume["attached"], node})
        return {"publish_context": {"node": node}}

    def controller_unpublish_volume(self, request: Message) -> Message:
        volume_id = request["volume_id"]
        if volume_id not in self.state["volumes"]:
            return {}
        volume = self.volume(request)
        nodes = {request["node_id"]} if "node_id" in request else set(volume["attached"])
        if volume["staged"] and set(volume["staged"]) <= nodes:
            fenced = f"fenced-{time.time_ns()}"
            (self.storage / volume_id).rename(self.storage / fenced)
            self.copy(fenced, volume_id)
        for field in ("attached", "staged"):
            volume[field] = sorted(set(volume[field]) - nodes)
        return {}

    def validate_volume_capabilities(self, request: Message) -> Message:
        self.volume(request)
        if any("block" in capability for capability in request["volume_capabilities"]):
            return {"message": "block devices are not supported"}
        return {"confirmed": {"volume_capabilities": request["volume_capabilities"]}}

    def list_volumes(self, request: Message) -> Message:
        return page(
            [{"volume": volume["shown"]} for volume in self.state["volumes"].values()], request
        )

    def controller_expand_volume(self, request: Message) -> Message:
        shown = self.volume(request)["shown"]
        size = max(shown["capacity_bytes"], int(request["capacity_range"]["required_bytes"]))
        shown["capacity_bytes"] = size
        return {"capacity_bytes": size, "node_expansion_required": True}

    def create_snapshot(self, request: Message) -> Message:
        snapshot_id, source = new_id("snap", request["name"]), request["source_volume_id"]
        if snapshot_id not in self.state["snapshots"]:
            size = self.volume({**request, "volume_id": source})["shown"]["capacity_bytes"]
            self.copy(source, snapshot_id)
            self.state["snapshots"][snapshot_id] = {
                "snapshot_id": snapshot_id,
                "source_volume_id": source,
                "size_bytes": size,
                "creation_time": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
                "ready_to_use": True,
            }
        if self.state["snapshots"][snapshot_id]["source_volume_id"] != source:
            raise GRPCError(Status.ALREADY_EXISTS, "a snapshot of another volume has this name")
        return {"snapshot": self.state["snapshots"][snapshot_id]}

    def delete_snapshot(self, request: Message) -> Message:
        if self.state["snapshots"].pop(request["snapshot_id"], None):
            shutil.rmtree(self.storage / request["snapshot_id"])
        return {}

    def list_snapshots(self, request: Message) -> Message:
        filters = {k: request[k] for k in ("snapshot_id", "source_volume_id") if k in request}
        snapshots = [s for s in self.state["snapshots"].values() if filters.items() <= s.items()]
        return page([{"snapshot": snapshot} for snapshot in snapshots], request)

    # -- Node -------------------------------------------------------------------------------------------

    def node_get_capabilities(self, request: Message) -> Message:
        rpcs = ("STAGE_UNSTAGE_VOLUME", "EXPAND_VOLUME")
        return {"capabilities": [{"rpc": {"type": name}} for name in rpcs]}

    def node_get_info(self, request: Message) -> Message:
        return {"node_id": self.node_id, "accessible_topology": {"segments": {"zone": self.zone}}}

    def node_stage_volume(self, request: Message) -> Message:
        volume = self.volume(request)
        if self.node_id not in volume["attached"]:
            raise GRPCError(Status.FAILED_PRECONDITION, "the volume is not attached to this node")
        bind(self.storage / request["volume_id"], request["staging_target_path"], "rw")
        volume["staged"] = sorted({*volume["staged"], self.node_id})
        return {}

    def node_unstage_volume(self, request: Message) -> Message:
        unmount(request["staging_target_path"])
        if volume := self.state["volumes"].get(request["volume_id"]):
            volume["staged"] = sorted(set(volume["staged"]) - {self.node_id})
        return {}

    def node_publish_volume(self, request: Message) -> Message:
        self.volume(request)
        if not is_mounted(staging := request.get("staging_target_path", "")):
            raise GRPCError(Status.FAILED_PRECONDITION, "the volume is not staged")
        Path(request["target_path"]).mkdir(exist_ok=True)
        bind(Path(staging), request["target_path"], "ro" if request.get("readonly") else "rw")
        return {}

    def node_unpublish_volume(self, request: Message) -> Message:
        unmount(request["target_path"])
        with contextlib.suppress(FileNotFoundError):
            Path(request["target_path"]).rmdir()
        return {}

    def node_expand_volume(self, request: Message) -> Message:
        volume = self.volume(request)
        if not is_mounted(request["volume_path"]):
            raise GRPCError(Status.NOT_FOUND, "the volume is not mounted at this path")
        volume["file_system_bytes"] = volume["shown"]["capacity_bytes"]
        return {"capacity_bytes": volume["file_system_bytes"]}

    # -- gRPC -------------------------------------------------------------------------------------------

    def __mapping__(self) -> dict[str, Handler]:
        """Return the methods, for grpclib. It answers UNIMPLEMENTED for the others."""
        handlers = {}
        for service in ("Identity", "Controller", "Node"):
            for method in specification().FindServiceByName(f"csi.v1.{service}").methods:
                name = "".join(f"_{c.lower()}" if c.isupper() else c for c in method.name)[1:]
                if hasattr(self, name):
                    types = message_types(f"{service}/{method.name}")
                    serve = self.server_for(method.name, getattr(self, name), types[1])
                    path = f"/csi.v1.{service}/{method.name}"
                    handlers[path] = Handler(serve, Cardinality.UNARY_UNARY, *types)
        return handlers

    def server_for(self, name: str, method: Any, reply_type: Any) -> Any:
        async def serve(stream: Any) -> None:
            request = to_dict(await stream.recv_message())
            for field in REQUIRED.get(name, "").split():
                if field not in request:
                    raise GRPCError(Status.INVALID_ARGUMENT, f"{field} is required")
            with self.locked():
                reply = method(request)
            await stream.send_message(json_format.ParseDict(reply, reply_type()))

        return serve


def new_id(prefix: str, name: str) -> str:
    return f"{prefix}-{hashlib.sha256(name.encode()).hexdigest()[:12]}"


def page(entries: list[Message], request: Message) -> Message:
    token = request.get("starting_token", "0")
    if not token.isdigit() or int(token) > len(entries):
        raise GRPCError(Status.ABORTED, "invalid starting_token")
    end = int(token) + request.get("max_entries", len(entries))
    return {"entries": entries[int(token) : end], "next_token": str(end) * (end < len(entries))}


def is_mounted(path: str) -> bool:
    """os.path.ismount does not see a bind mount within one file system."""
    lines = Path("/proc/self/mountinfo").read_text().splitlines()
    return os.path.realpath(path) in (line.split(" ")[4] for line in lines)


def bind(source: Path, target: str, mode: str) -> None:
    if not is_mounted(target):
        run("mount", "--bind", "-o", mode, str(source), target)


def unmount(path: str) -> None:
    if is_mounted(path):
        run("umount", path)


def run(*command: str) -> None:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise GRPCError(Status.INTERNAL, done.stderr.strip())


async def serve(plugin: Plugin) -> None:
    # A relative path is not subject to the length limit of socket addresses.
    directory, name = os.path.split(os.environ["CSI_ENDPOINT"].removeprefix("unix://"))
    os.chdir(directory)
    server = Server([plugin])
    await server.start(path=name)
    await server.wait_closed()


if __name__ == "__main__":
    storage, node_id, zone = [*sys.argv[1:], "default"][:3]
    with contextlib.suppress(KeyboardInterrupt):
        asyncio.run(serve(Plugin(Path(storage).resolve(), node_id, zone)))
