"""Storing run files does not keep waiting for a node that is down."""

import asyncio
from types import SimpleNamespace

from nomadpy.models.calls.runs import NodeBlobs
from nomadpy.models.images import Blob
from nomadpy.models.nodes.node import Node
from nomadpy.server.storage.run_files import endpoints


async def test_a_copy_to_a_frozen_node_is_abandoned_once_the_node_is_down(monkeypatch):
    monkeypatch.setattr(endpoints, "_NODE_CHECK_S", 0.01)
    nodes = {"n": Node(id="n", status="ready")}

    async def freeze(*_, **__):
        nodes["n"] = Node(id="n", status="down")
        await asyncio.Event().wait()

    core = SimpleNamespace(
        snapshot=lambda: SimpleNamespace(node=nodes.get), clock=SimpleNamespace(monotonic=lambda: 0)
    )
    router = SimpleNamespace(register=lambda *_: None, call=freeze)
    files = endpoints.RunFiles(SimpleNamespace(core=core, queries=None, router=router))
    blob = Blob(digest="sha256:" + "0" * 64, size=1)
    async with asyncio.timeout(5):
        result = await files._sync(NodeBlobs(node_id="n", namespace="default", blobs=[blob]))
    assert result.missing == [blob.digest]
    assert result.problem == "node n could not keep a copy: it is down"
