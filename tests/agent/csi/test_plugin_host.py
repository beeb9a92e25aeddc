"""The gRPC client against a real plugin process, and what a plugin can do with the directories that it shares."""

import asyncio
import os
import subprocess
import sys

import pytest
from grpclib.const import Cardinality, Handler
from grpclib.server import Server

from nomadpy.agent.csi.grpc_client import message_types
from nomadpy.agent.csi.host import PluginHost, StatusError, directory_name
from tests.support.csi_cluster import PLUGIN

pytestmark = pytest.mark.real_time


async def test_a_plugin_is_called_through_its_own_socket_only(tmp_path):
    directory = tmp_path / ("longer-than-a-socket-address-" * 4)
    host, socket = PluginHost(), str(directory / "csi.sock")
    await host.make_socket_directory(str(directory))
    with pytest.raises(StatusError, match=r"has not created csi\.sock"):
        await host.call(socket, "Identity/Probe", {}, 5)
    command = [sys.executable, PLUGIN, tmp_path / "storage", "node-1"]
    with subprocess.Popen(command, env={**os.environ, "CSI_ENDPOINT": socket}) as plugin:
        try:
            while not os.path.exists(socket):
                assert plugin.poll() is None
                await asyncio.sleep(0.05)
            assert (await host.call(socket, "Node/NodeGetInfo", {}, 30))["node_id"] == "node-1"
            with pytest.raises(StatusError, match="INVALID_ARGUMENT: name is required"):
                await host.call(socket, "Controller/CreateVolume", {}, 30)
            (tmp_path / "link.sock").symlink_to(socket)
            with pytest.raises(StatusError, match="not a socket"):
                await host.call(str(tmp_path / "link.sock"), "Identity/Probe", {}, 5)
        finally:
            plugin.terminate()
    with pytest.raises(StatusError, match="UNAVAILABLE"):
        await host.call(socket, "Identity/Probe", {}, 5)


async def test_a_call_that_times_out_reports_the_timeout(tmp_path, monkeypatch):
    class HangingPlugin:
        def __mapping__(self):
            types = message_types("Identity/Probe")
            handler = Handler(lambda _: asyncio.Event().wait(), Cardinality.UNARY_UNARY, *types)
            return {"/csi.v1.Identity/Probe": handler}

    monkeypatch.chdir(tmp_path)
    async with Server([HangingPlugin()]) as server:
        await server.start(path="csi.sock")
        with pytest.raises(StatusError, match=r"DEADLINE_EXCEEDED: no response in 0\.5 seconds"):
            await PluginHost().call("csi.sock", "Identity/Probe", {}, 0.5)


async def test_symlinks_from_a_plugin_are_not_followed_and_data_is_never_deleted(tmp_path):
    host, root, outside = PluginHost(), tmp_path / "csi/plugin", tmp_path / "outside"
    (outside / "empty").mkdir(parents=True)
    await host.make_directory(str(root), "per-alloc/a/mount")
    (root / "per-alloc/a/mount/rows").touch()
    (root / "link").symlink_to(outside)
    await host.check_published(str(root), "per-alloc/a/mount")
    for step, path in (
        (host.check_published, "link"),
        (host.check_published, "link/empty"),
        (host.check_published, "missing"),
        (host.make_directory, "link/new"),
        (host.remove_directory, "link/empty"),
        (host.remove_directory, "per-alloc/a/mount"),
    ):
        with pytest.raises(OSError):
            await step(str(root), path)
    assert os.listdir(outside) == ["empty"]


def test_any_id_becomes_one_distinct_path_segment():
    names = [directory_name(*parts) for parts in (("a", "../b"), ("a", ".._b"), ("b", "../b"))]
    assert len(set(names)) == 3
    assert not any("/" in name or "." in name for name in names)


def test_an_agent_without_plugins_does_not_import_grpc():
    code = "import sys, nomadpy.agent.agent; sys.exit('grpclib' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code]).returncode == 0
