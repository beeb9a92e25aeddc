"""How a node's hook and the servers keep a written file."""

import shutil
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from nomadpy.agent.drivers.docker.writable_copies import WritableCopy, written_files
from nomadpy.agent.hooks.base import HookState, SetupError
from nomadpy.agent.node.saved_files import SavedFilesHook
from nomadpy.agent.services.certificates import NodeProof
from nomadpy.models.allocations.written_file import MAX_SAVED_BYTES, WrittenFile
from nomadpy.models.calls import VariableApply
from nomadpy.models.calls.variables import FileSync
from nomadpy.models.stacks.variables import saved_path
from nomadpy.rpc.methods import variables
from nomadpy.runtime.errors import (
    InvalidRequestError,
    NoLeaderError,
    PermissionDeniedError,
)
from tests.support.server.kv_client import KVClient
from tests.support.server.server_world import job, running

VARIABLE = saved_path("s", "task", "/f")


class Instance:
    def __init__(self, node, alloc, directory):
        self.alloc, self.alerts, self.root = alloc, [], directory / alloc.id
        self.caller = SimpleNamespace(call=node.world.call)
        self.hook = SavedFilesHook(
            self.caller,
            lambda: NodeProof(node_id=node.id, secret_id=node.node.secret_id),
            self.alerts.append,
            directory / "unsaved-files",
        )
        task = SimpleNamespace(name="task", driver="docker", config={"writable_copies": ["/f"]})
        subject = Mock(alloc=alloc, task=task, paths=Mock(alloc=f"{self.root}/alloc"))
        self.arguments = subject, HookState(b"", AsyncMock())
        self.copy = WritableCopy(self.root, "task", "/f")

    async def start(self):
        await self.hook.prepare(*self.arguments)
        if not self.copy.record():
            self.copy.receive(WrittenFile(content=b"original", mode=0o644))
        return self.copy.path.read_text()

    async def write_and_stop(self, text):
        self.copy.path.write_text(text)
        await self.hook.stop(*self.arguments)


async def deploy(node, directory, namespace="default"):
    spec = job(count=2, config={"writable_copies": ["/f"]}, Meta={"nomadpy_stack": "s"})
    await node.world.evaluated((await node.world.register(spec, namespace=namespace))["EvalID"])
    return [Instance(node, a, directory) for a in node.allocs() if a.namespace == namespace]


async def test_the_last_write_wins_unless_its_allocation_has_ended(tmp_path):
    async with running(log_formats=(1, 12)) as world:
        a, b = await deploy(node := await world.node(), tmp_path)
        assert await a.start() == await b.start() == "original"
        await a.write_and_stop("a")
        await b.write_and_stop("")
        assert (a.alerts, len(b.alerts)) == ([], 1)
        await node.report(a.alloc, status="failed")
        await a.write_and_stop("stale")
        assert (await a.start(), await b.start(), len(a.alerts)) == ("", "", 1)


async def test_a_node_saves_again_what_the_servers_have_lost(tmp_path):
    async with running() as world:
        a, b = await deploy(await world.node(), tmp_path)
        await a.start()
        await a.write_and_stop("kept")
        await world.call(variables.APPLY, VariableApply(op="delete", path=VARIABLE))
        assert await a.start() == await b.start() == "kept"


async def test_without_servers_a_task_restarts_but_a_new_one_does_not_start(tmp_path):
    async with running() as world:
        a, b = await deploy(await world.node(), tmp_path)
        await a.start()
        a.caller.call = b.caller.call = AsyncMock(side_effect=NoLeaderError("no leader"))
        with pytest.raises(NoLeaderError):
            await a.write_and_stop("kept")
        assert await a.start() == "kept"
        with pytest.raises(SetupError, match="no leader"):
            await b.start()


async def test_a_file_that_is_too_large_to_save_goes_to_the_nodes_next_allocation(tmp_path):
    async with running() as world:
        a, b = await deploy(await world.node(), tmp_path)
        await a.start()
        await a.write_and_stop("saved")
        await a.start()
        await a.write_and_stop(large := "x" * (MAX_SAVED_BYTES + 1))
        shutil.rmtree(a.root)
        assert await b.start() == large
        assert "exceeds" in written_files(b.root)[0].problem


async def test_other_namespaces_and_nodes_cannot_reach_a_file(tmp_path):
    async with running() as world:
        a, _ = await deploy(node := await world.node(), tmp_path)
        await a.start()
        await a.write_and_stop("secret")
        await KVClient(world).namespace("team")
        other, _ = await deploy(node, tmp_path, "team")
        assert await other.start() == "original"
        await other.write_and_stop("theirs")
        assert await a.start() == "secret"

        async def sync(caller=node, secret="", path="/f", content=None):
            file, secret = (
                WrittenFile(task="task", path=path, content=content),
                secret or caller.node.secret_id,
            )
            request = FileSync(node_id=caller.id, secret_id=secret, alloc_id=a.alloc.id, file=file)
            return await world.call(variables.SYNC_FILE, request)

        assert (await sync()).content == b"secret"
        with pytest.raises(PermissionDeniedError):
            await sync(secret="wrong")
        for change in (
            {"caller": await world.node("n1")},
            {"path": "/g"},
            {"content": bytes(MAX_SAVED_BYTES + 1)},
        ):
            with pytest.raises(InvalidRequestError):
                await sync(**change)
        assert (await sync(content=bytes(MAX_SAVED_BYTES))).version == 2
