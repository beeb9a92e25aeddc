"""RPC forwarding from any server: writes run exactly once on the leader, and node calls run on their node."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import msgspec
import pytest

from nomadpy.models.calls import (
    ExecStart,
    FileRead,
    JobScale,
    JobWrite,
    LogsRead,
    NodeRead,
    Write,
)
from nomadpy.models.envelope import Answer, WriteOptions
from nomadpy.rpc.caller import Stream
from nomadpy.rpc.dispatch import CallContext, Dispatcher
from nomadpy.rpc.method import AnyMethod, Method, StreamMethod
from nomadpy.rpc.methods import allocs, client, deployments, jobs, keyring
from nomadpy.rpc.pool import Pool
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import (
    DeadlineError,
    IndefiniteError,
    NoLeaderError,
    NomadError,
    NotFoundError,
    NotLeaderError,
    ValidationError,
)
from nomadpy.server.kernel.forward import ConnectedNodes
from tests.support.server.server_world import FakeNode, World, body, job, rolling, running

# -- writes ---------------------------------------------------------------------------------------------


async def test_write_to_any_server_is_forwarded_to_the_leader() -> None:
    async with running(3) as world:
        for number, follower in enumerate(world.followers):
            response = await world.register(job(f"web-{number}"), at=follower)
            stored = world.state.job("default", f"web-{number}")
            assert stored is not None
            assert response["JobModifyIndex"] == stored.job_modify_index
            assert world.state.eval(response["EvalID"]) is not None


async def test_leaders_error_reaches_the_caller_unchanged() -> None:
    async with running(3) as world:
        with pytest.raises(ValidationError, match="nonexistent namespace") as caught:
            await world.register(job("web"), at=world.followers[0], namespace="zz")
        assert caught.value.status == 500


@asynccontextmanager
async def lost_response(world: World, *, power: bool) -> AsyncIterator[Any]:
    """Within the block, the leader applies a write sent to `follower`, then dies before its response arrives."""
    old, follower = world.leading, world.followers[0]
    name = follower.server.settings.name
    # Delay only this follower's link. The other follower provides the majority.
    world.cluster.network.slow(old.name, name, (0.6, 0.61))
    await asyncio.sleep(1.0)
    before = world.state.index

    async def kill() -> None:
        await world.until(lambda: old.process.store.index > before, "the write")  # type: ignore[union-attr]
        await old.crash(power=power)

    async with asyncio.TaskGroup() as group:
        group.create_task(kill())
        yield follower
    await world.has_leader()


@pytest.mark.parametrize("power", [False, True])
async def test_write_with_a_lost_response_applies_once_and_succeeds(
    power: bool,
) -> None:
    async with running(3) as world:
        await world.register(job("web", Meta={"n": "1"}))
        await world.settled()
        async with lost_response(world, power=power) as follower:
            response = await world.register(job("web", Meta={"n": "2"}), at=follower)
        stored = world.state.job("default", "web")
        assert stored is not None
        assert (stored.version, stored.meta) == (1, {"n": "2"})
        assert response["JobModifyIndex"] == stored.job_modify_index
        created = [e for e in world.state.evals_by_job("default", "web") if e.create_index > 0]
        assert len([e for e in created if e.triggered_by == "job-register"]) == 2
        assert response["EvalID"] in {e.id for e in created}


async def test_retried_write_returns_the_original_result() -> None:
    async with running(3) as world:
        node = await world.node()
        response = await world.register(job("web", count=2))
        await world.evaluated(response["EvalID"])
        alloc = node.allocs()[0]
        async with lost_response(world, power=False) as follower:
            stopped = body(await world.call(allocs.STOP, Write(id=alloc.id), at=follower))
        evaluation = world.state.eval(stopped["EvalID"])
        assert evaluation is not None, "the answer names an evaluation that does not exist"
        assert evaluation.triggered_by == "alloc-stop"
        assert sum(e.triggered_by == "alloc-stop" for e in world.state.evals()) == 1


async def test_retried_rotation_returns_the_stored_key() -> None:
    async with running(3) as world:
        async with lost_response(world, power=False) as follower:
            response = body(await world.call(keyring.ROTATE, Write(), at=follower))
        keys = {key.key_id: key.state for key in world.state.root_keys()}
        assert len(keys) == 2
        assert keys[response["Key"]["KeyID"]] == "active"


async def test_retry_of_an_applied_write_is_not_reported_as_a_no_op() -> None:
    async with running(3) as world:
        await world.node()
        response = await world.register(job("web", Update=rolling()))
        await world.evaluated(response["EvalID"])
        deployment = world.state.latest_deployment("default", "web")
        assert deployment is not None
        async with lost_response(world, power=False) as follower:
            with pytest.raises(NomadError) as caught:
                await world.call(deployments.FAIL, Write(id=deployment.id), at=follower)
        assert world.state.deployment(deployment.id).status == "failed"  # type: ignore[union-attr]
        assert isinstance(caught.value, IndefiniteError)
        assert caught.value.message == "can't fail terminal deployment"


async def test_write_to_a_partitioned_leader_is_applied_by_the_next_one() -> None:
    async with running(3, leader_wait_s=8.0) as world:
        old = world.leading
        follower = world.followers[0]
        others = [s.name for s in world.servers if s is not old]
        world.cluster.network.partition([old.name], others)
        response = await world.register(job("web"), at=follower)
        assert world.state.eval(response["EvalID"]) is not None
        world.cluster.network.heal()
        await asyncio.sleep(5.0)
        await world.caught_up()
        assert all(
            p.store.snapshot().job("default", "web").version == 0  # type: ignore[union-attr]
            for s in world.cluster.live()
            if (p := s.process) is not None
        )


async def test_without_a_leader_a_write_fails_definitely_within_its_limit() -> None:
    async with running(3, leader_wait_s=4.0) as world:
        last = world.followers[0]
        for server in world.servers:
            if server.process is not last:
                await server.crash(power=False)
        await asyncio.sleep(3.0)
        loop = asyncio.get_running_loop()
        start = loop.time()
        with pytest.raises(NoLeaderError, match="No cluster leader"):
            await world.register(job("web"), at=last)
        assert 4.0 <= loop.time() - start < 5.0


async def test_a_write_waits_for_the_election_to_be_over() -> None:
    async with running(3) as world:
        follower = world.followers[0]
        await world.leading.crash(power=False)
        response = await world.register(job("web"), at=follower)
        assert response["EvalID"]


async def test_write_outcome_is_unknown_after_losing_quorum() -> None:
    async with running(3, leader_wait_s=4.0) as world:
        old = world.leading
        world.cluster.network.partition([old.name], [s.name for s in world.servers if s is not old])
        with pytest.raises(IndefiniteError):
            await world.register(job("web"), at=old.process)


async def test_between_servers_a_call_takes_one_hop() -> None:
    async with running(3) as world:
        network = world.cluster.network.host("third", role="server")
        pool = Pool(network, None, SeededEntropy("third"))
        follower = world.followers[0].server.settings.rpc_address
        request = JobWrite(job=job("web"), options=WriteOptions(request_id="r"))
        with pytest.raises(NotLeaderError) as caught:
            await pool.call(follower, jobs.REGISTER, request, timeout_s=5)
        assert caught.value.details["leader_address"] == world.leading.address
        await pool.close()
        assert world.state.job("default", "web") is None


async def test_slow_local_call_is_a_deadline_error() -> None:
    async with running() as world:
        node = await world.node()

        async def never(_: CallContext, __: NodeRead) -> Answer:
            await asyncio.sleep(1000)
            return Answer()

        async with node.attached(_serving(client.STATS, never), world.leading.address):
            with pytest.raises(DeadlineError):
                await world.call(client.STATS, NodeRead(node_id=node.id), timeout_s=2)


async def test_scale_request_with_a_repeated_id_applies_once() -> None:
    async with running() as world:
        await world.register(job("web", count=1))
        await world.settled()
        request = JobScale(
            job_id="web", group="group", count=3, options=WriteOptions(request_id="same")
        )
        first = body(await world.call(jobs.SCALE, request))
        retried = body(await world.call(jobs.SCALE, request))
        assert first["EvalID"] == retried["EvalID"]
        assert len(world.state.scaling_events("default", "web")["group"]) == 1


# -- nodes ------------------------------------------------------------------------------------------------


def _serving(method: AnyMethod[Any], handler: Callable[..., Awaitable[Any]]) -> Dispatcher:
    dispatcher = Dispatcher()
    if isinstance(method, StreamMethod):
        dispatcher.register_stream(method, handler)
    elif isinstance(method, Method):
        dispatcher.register(method, handler)
    return dispatcher


def _encoded(value: Any) -> bytes:
    return msgspec.json.encode(value)


async def _stats(_: CallContext, request: NodeRead) -> Answer:
    return Answer(body=_encoded({"node": request.node_id}))


async def placed(world: World) -> tuple[FakeNode, str]:
    """A node with one allocation, which every server knows."""
    node = await world.node()
    response = await world.register(job("web"))
    await world.evaluated(response["EvalID"])
    await world.caught_up()
    return node, node.allocs()[0].id


async def test_any_server_reaches_a_node_that_is_connected_to_any_other() -> None:
    async with running(3) as world:
        node, _ = await placed(world)
        holder = world.servers[1]
        async with node.attached(_serving(client.STATS, _stats), holder.address):
            for server in world.servers:
                response = await world.call(
                    client.STATS, NodeRead(node_id=node.id), at=server.process
                )
                assert body(response) == {"node": node.id}
        # The agent is gone, so there is no route to its node.
        await asyncio.sleep(0.1)
        for server in world.servers:
            with pytest.raises(NotFoundError, match=f"No path to node {node.id}"):
                await world.call(client.STATS, NodeRead(node_id=node.id), at=server.process)


async def test_the_agent_in_this_process_answers_without_a_connection() -> None:
    class Local:
        async def call(
            self, method: Method[Any, Any], request: Any, *, timeout_s: float | None = None
        ) -> Any:
            return Answer(body=_encoded(method.name))

    async with running(3) as world:
        node, alloc_id = await placed(world)
        server = world.followers[0]
        server.server.attach_local(node.id, Local())  # type: ignore[arg-type]
        request = NodeRead(alloc_id=alloc_id)
        assert body(await world.call(client.ALLOC_STATS, request, at=server)) == "ClientAlloc.Stats"
        # And the other servers reach it through this one.
        assert body(await world.call(client.ALLOC_STATS, request)) == "ClientAlloc.Stats"


@pytest.mark.parametrize(
    ("request_", "text"),
    [
        (NodeRead(node_id="f" * 36), "Unknown node " + "f" * 36),
        (NodeRead(alloc_id="a" * 36), 'Unknown allocation "' + "a" * 36 + '"'),
        (NodeRead(alloc_id="short"), 'Unknown allocation "short"'),
        (NodeRead(), "Node lookup failed"),
    ],
)
async def test_unknown_node_or_allocation_is_named_in_the_error(
    request_: NodeRead, text: str
) -> None:
    async with running() as world:
        with pytest.raises(NotFoundError) as caught:
            await world.call(client.STATS, request_)
        assert text in caught.value.message


async def test_a_server_that_lags_finds_an_allocation_that_was_just_placed() -> None:
    async with running(3) as world:
        node = await world.node()
        slow = world.followers[0]
        async with node.attached(_serving(client.ALLOC_STATS, _stats), world.leading.address):
            await world.caught_up()
            world.cluster.network.slow(world.leading.name, slow.server.settings.name, (0.3, 0.4))
            response = await world.register(job("web"))
            await world.evaluated(response["EvalID"])
            alloc_id = node.allocs()[0].id
            assert slow.store.snapshot().alloc(alloc_id) is None
            assert await world.call(client.ALLOC_STATS, NodeRead(alloc_id=alloc_id), at=slow)


async def test_new_node_connection_survives_closing_the_old_one() -> None:
    nodes = ConnectedNodes()
    old: Any = object()
    new: Any = object()
    nodes.attach("n", old)
    nodes.attach("n", new)
    nodes.detach(old)
    assert (nodes.get("n"), nodes.get("other")) == (new, None)
    nodes.detach(new)
    assert nodes.get("n") is None


# -- streams ------------------------------------------------------------------------------------------------


async def _echo(_: CallContext, request: ExecStart, stream: Stream) -> None:
    while (chunk := await stream.receive()) is not None:
        await stream.send(b"echo " + chunk)
    await stream.send(b"exit 0")
    await stream.finish()


async def test_a_call_waits_a_moment_for_a_node_that_is_ready_and_not_connected_yet() -> None:
    async def cat(_: CallContext, request: FileRead, stream: Stream) -> None:
        await stream.send(b"found")
        await stream.finish()

    async with running(1) as world:
        node, alloc_id = await placed(world)
        server = world.servers[0].process
        assert server is not None
        await node.heartbeat("ready")

        async def read_file() -> bytes | None:
            async with server.server.open(client.CAT_FILE, FileRead(alloc_id=alloc_id)) as stream:
                return await stream.receive()

        async with asyncio.TaskGroup() as group:
            task = group.create_task(read_file())
            await asyncio.sleep(0.5)
            async with node.attached(_serving(client.CAT_FILE, cat), world.servers[0].address):
                assert await task == b"found"
        await asyncio.sleep(0.1)
        # The wait is short if the node never connects.
        started = asyncio.get_running_loop().time()
        with pytest.raises(NotFoundError, match=f"No path to node {node.id}"):
            await read_file()
        assert asyncio.get_running_loop().time() - started < 5


def exec_on(alloc_id: str) -> ExecStart:
    return ExecStart(alloc_id=alloc_id, task="task", command=["cat"])


@pytest.mark.parametrize("entry", [0, 1, 2])
@pytest.mark.parametrize("holder", [0, 1, 2])
async def test_an_interactive_stream_runs_through_any_server(entry: int, holder: int) -> None:
    async with running(3) as world:
        node, alloc_id = await placed(world)
        server = world.servers[entry].process
        assert server is not None
        address = world.servers[holder].address
        async with (
            asyncio.timeout(30),
            node.attached(_serving(client.ALLOC_EXEC, _echo), address),
            server.server.open(client.ALLOC_EXEC, exec_on(alloc_id)) as stream,
        ):
            # Data sent before the route is known must not be lost.
            for number in range(3):
                await stream.send(f"line {number}".encode())
            for number in range(3):
                assert await stream.receive() == f"echo line {number}".encode()
            await stream.finish()
            assert await stream.receive() == b"exit 0"
            assert await stream.receive() is None


async def test_an_error_of_the_node_ends_the_stream_after_what_was_sent() -> None:
    async def fails(_: CallContext, request: LogsRead, stream: Stream) -> None:
        await stream.send(b"some logs")
        raise NotFoundError(f"task {request.task!r} has no logs")

    async with running(3) as world:
        node, alloc_id = await placed(world)
        request = LogsRead(alloc_id=alloc_id, task="zz", type="stdout")
        async with node.attached(_serving(client.LOGS, fails), world.servers[0].address):
            for server in world.servers:
                assert server.process is not None
                async with server.process.server.open(client.LOGS, request) as stream:
                    assert await stream.receive() == b"some logs"
                    with pytest.raises(NotFoundError, match="task 'zz' has no logs"):
                        await stream.receive()


async def test_large_stream_reaches_a_slow_reader_intact_and_in_order() -> None:
    chunks = [bytes([number % 256]) * 60_000 for number in range(100)]

    async def cat(_: CallContext, request: FileRead, stream: Stream) -> None:
        for chunk in chunks:
            await stream.send(chunk)
        await stream.finish()

    async with running(3) as world:
        node, alloc_id = await placed(world)
        async with node.attached(_serving(client.CAT_FILE, cat), world.servers[0].address):
            server = world.servers[2].process
            assert server is not None
            got = []
            async with server.server.open(client.CAT_FILE, FileRead(alloc_id=alloc_id)) as stream:
                while (chunk := await stream.receive()) is not None:
                    got.append(chunk)
                    await asyncio.sleep(0.01)
            assert got == chunks


async def test_leaving_a_stream_ends_the_work_on_the_node() -> None:
    finished = asyncio.Event()

    async def follow(_: CallContext, request: LogsRead, stream: Stream) -> None:
        try:
            while True:
                await stream.send(b"{}")
                await asyncio.sleep(1.0)
        finally:
            finished.set()

    async with running(3) as world:
        node, alloc_id = await placed(world)
        request = LogsRead(alloc_id=alloc_id, task="task", type="stdout", follow=True)
        async with node.attached(_serving(client.LOGS, follow), world.servers[0].address):
            server = world.servers[1].process
            assert server is not None
            async with server.server.open(client.LOGS, request) as stream:
                assert await stream.receive() == b"{}"
            async with asyncio.timeout(5):
                await finished.wait()


async def test_a_stream_breaks_with_an_error_when_the_node_dies() -> None:
    async with running(3) as world:
        node, alloc_id = await placed(world)
        holder = world.servers[0]
        server = world.servers[1].process
        assert server is not None
        async with (
            node.attached(_serving(client.ALLOC_EXEC, _echo), holder.address),
            server.server.open(client.ALLOC_EXEC, exec_on(alloc_id)) as stream,
        ):
            await stream.send(b"x")
            assert await stream.receive() == b"echo x"
            world.cluster.network.crash(f"agent-{node.node.name}")
            with pytest.raises(NomadError):
                await stream.receive()


async def test_stream_to_an_unconnected_node_fails() -> None:
    async with running(3) as world:
        node, alloc_id = await placed(world)
        for server in world.servers:
            assert server.process is not None
            async with server.process.server.open(client.ALLOC_EXEC, exec_on(alloc_id)) as stream:
                with pytest.raises(NotFoundError, match=f"No path to node {node.id}"):
                    await stream.receive()


async def test_unsupported_method_on_a_node_is_reported() -> None:
    async with running(3) as world:
        node, alloc_id = await placed(world)
        async with node.attached(Dispatcher(), world.servers[0].address):
            for server in world.servers:
                with pytest.raises(NomadError, match="not served by this node"):
                    await world.call(
                        client.LIST_FILES, FileRead(alloc_id=alloc_id), at=server.process
                    )
