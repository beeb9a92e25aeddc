"""Event stream subscribers: delivery, resumption and termination."""

import asyncio
from contextlib import AsyncExitStack
from typing import Any

import msgspec
import pytest

from nomadpy.fsm import commands as c
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.calls import EventsRead
from nomadpy.pki.roles import Identity
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.frames import WINDOW
from nomadpy.rpc.methods import acl, events
from nomadpy.rpc.streams import LocalStream
from nomadpy.runtime.errors import EventsGoneError, PermissionDeniedError, UnsupportedError
from nomadpy.server.cluster.events import stream as event_stream
from nomadpy.server.cluster.events.stream import CHUNK_BYTES
from tests.server.cluster.snapshots.test_snapshots import restore, save
from tests.support.fsm.fsm_samples import evaluation
from tests.support.server.acl_world import managed
from tests.support.server.event_readers import Reader, reading
from tests.support.server.server_world import World, job, running


async def change(world: World, *names: str) -> int:
    """Write one evaluation per entry and return the last index."""
    index = 0
    for name in names:
        done = evaluation(name, status="complete")
        index = (await world.leader.server.core.propose(c.EvalUpsert(evals=[done]))).index
    return index


async def keys(reader: Reader, count: int) -> list[str]:
    """The keys of the next events."""
    received: list[str] = []
    while len(received) < count:
        received += [event["Key"] for event in (await reader.frame())["Events"]]
    return received


async def test_reader_gets_an_immediate_heartbeat_and_then_changes() -> None:
    async with running() as world, reading(world.leader, "Job") as reader:
        assert await reader.line(seconds=0.1) == {}
        await world.register(job())
        frame = await reader.frame()
        (event,) = frame["Events"]
        assert event["Payload"].keys() == {"Job"}
        assert event["Payload"]["Job"]["ID"] == "web"
        del event["Payload"]
        assert event == {
            "Topic": "Job",
            "Type": "JobRegistered",
            "Key": "web",
            "Namespace": "default",
            "FilterKeys": None,
            "Index": frame["Index"],
        }


async def test_idle_stream_gets_a_heartbeat_every_30_seconds() -> None:
    async with running() as world, reading(world.leader, "Job") as reader:
        loop = asyncio.get_running_loop()
        assert await reader.line() == {}
        for busy in (False, True, True):
            started = loop.time()
            async with asyncio.TaskGroup() as group:
                beat = group.create_task(reader.line())
                while busy and not beat.done():
                    await change(world, "e1")
                    await asyncio.sleep(3.0)
                assert await beat == {}
            assert 29 < loop.time() - started < 34


async def test_events_are_filtered_by_topic_key_and_namespace() -> None:
    async with running() as world:
        core = world.leader.server.core
        await core.propose(c.NamespaceUpsert(namespaces=[Namespace(name="red")]))
        for key, namespace in (("a", "default"), ("b", "default"), ("c", "red")):
            await core.propose(
                c.EvalUpsert(
                    evals=[evaluation(key, f"job-{key}", namespace=namespace, status="complete")]
                )
            )
        cases: list[tuple[tuple[str, ...], str, list[str]]] = [
            (("Evaluation",), "default", ["a", "b"]),
            (("Evaluation",), "*", ["a", "b", "c"]),
            (("Evaluation:b",), "default", ["b"]),
            (("Evaluation:job-a", "Evaluation:c"), "*", ["a", "c"]),
            (("Node", "*:job-b"), "default", ["b"]),
        ]
        for topics, namespace, expected in cases:
            async with reading(world.leader, *topics, namespace=namespace) as reader:
                assert await keys(reader, len(expected)) == expected
                with pytest.raises(TimeoutError):
                    await reader.frame(seconds=1.0)


async def test_reader_resumes_on_any_server_without_gaps_or_duplicates() -> None:
    async with running(3) as world:
        names = [f"e{number}" for number in range(12)]
        await change(world, *names[:6])
        async with reading(world.leader, "Evaluation") as reader:
            assert await keys(reader, 5) == names[:5]
            last = (await reader.frame())["Index"]
        for server in world.followers:
            # It may not have applied that entry yet.
            async with reading(server, "Evaluation", index=last + 1) as reader:
                await change(world, names[6])
                frame = await reader.frame()
                assert [event["Key"] for event in frame["Events"]] == [names[6]]
                names.pop(6)
                last = frame["Index"]


async def test_expired_index_returns_available_events_and_reports_the_gap() -> None:
    async with running(event_buffer_size=3) as world:
        first = await change(world, "e1")
        last = await change(world, "e2", "e3", "e4", "e5", "e6")
        kept = ["e4", "e5", "e6"]
        async with reading(world.leader, "Evaluation", index=first) as reader:
            assert await reader.line() == {}
            gone = last - 3
            assert await reader.line() == {"Index": gone, "Events": [], "MissedUntil": gone}
            assert await keys(reader, 3) == kept
        for index, expected in ((0, kept), (last - 2, kept), (last, ["e6"])):
            async with reading(world.leader, "Evaluation", index=index) as reader:
                assert await keys(reader, len(expected)) == expected


@pytest.mark.slow
async def test_new_server_forwards_readers_to_one_with_all_events() -> None:
    async with running(3) as world:
        names = [f"e{number}" for number in range(150)]
        first = await change(world, *names)
        first -= len(names) - 1
        restarted = next(server for server in world.servers if server is not world.leading)
        await restarted.crash(power=False)
        await restarted.start()
        process = restarted.process
        assert process is not None
        await world.caught_up()
        assert process.server.events.gone > first
        async with reading(process, "Evaluation", index=first) as reader:
            assert await keys(reader, len(names)) == names


@pytest.mark.slow
async def test_slow_reader_gets_an_error_and_blocks_no_others() -> None:
    async with (
        running(event_buffer_size=50) as world,
        reading(world.leader, "Evaluation") as slow,
    ):
        assert await slow.line() == {}
        async with reading(world.leader, "Evaluation") as quick:
            padding = "x" * 20_000
            core = world.leader.server.core
            for number in range(200):
                done = evaluation(f"e{number}", status="complete", status_description=padding)
                await core.propose(c.EvalUpsert(evals=[done]))
                assert await keys(quick, 1) == [f"e{number}"]
        seen: list[str] = []
        with pytest.raises(EventsGoneError, match="this subscriber fell behind") as raised:
            while True:
                seen += await keys(slow, 1)
        # Earlier events are complete, and the error gives the index to resume from.
        assert seen == [f"e{number}" for number in range(len(seen))]
        assert 0 < len(seen) < 150
        assert "resume with index=" in raised.value.message


@pytest.mark.slow
async def test_a_thousand_readers_get_everything_while_a_hundred_of_them_do_not_read() -> None:
    text = "x" * 30_000
    async with running(event_buffer_size=10) as world, AsyncExitStack() as stack:
        server = world.leader.server
        request = EventsRead(topics={"Evaluation": ["*"]})
        streams = [
            await stack.enter_async_context(server.open(events.STREAM, request))
            for _ in range(1000)
        ]
        for stream in streams:
            assert await stream.receive() == b"{}\n"
        stalled, quick = streams[:100], streams[100:]
        got = [0] * len(quick)
        for number in range(1, 31):
            done = evaluation(f"e{number}", status="complete", status_description=text)
            await server.core.propose(c.EvalUpsert(evals=[done]))
            for position, stream in enumerate(quick):
                while got[position] < number:
                    got[position] += (await stream.receive() or b"").count(b"]}\n")
        assert got == [30] * len(quick)
        assert server.events.events <= 10
        held = []
        for stream in stalled:
            size = 0
            with pytest.raises(EventsGoneError):
                while True:
                    size += len(await stream.receive() or b"")
            held.append(size)
        # A reader's backlog is at most the stream window plus one chunk.
        assert max(held) <= WINDOW + 2 * CHUNK_BYTES


async def test_snapshot_restore_disconnects_readers_and_emits_an_event() -> None:
    async with running(3) as world:
        await world.register(job("kept"))
        data = await save(world)
        before = await change(world, "e1")
        async with (
            reading(world.leader, "Job", index=before) as resumed,
            reading(world.followers[0], "Job", index=before) as other,
        ):
            assert [await resumed.line(), await other.line()] == [{}, {}]
            await restore(world, data)
            await world.caught_up()
            for reader in (resumed, other):
                with pytest.raises(
                    EventsGoneError, match="state was restored from a snapshot"
                ) as raised:
                    await reader.line()
        at = world.leader.server.events.replaced
        assert raised.value.message.endswith(f"resume with index={at + 1}")
        async with reading(world.leader, "Operator", index=before) as reader:
            assert (await reader.frame())["MissedUntil"] == at
            (event,) = (await reader.frame())["Events"]
            assert (event["Type"], event["Index"]) == ("SnapshotRestored", at)
        async with reading(world.leader, "Job", index=at + 1) as reader:
            await world.register(job("later"))
            assert await keys(reader, 1) == ["later"]


async def test_events_evicted_during_the_first_line_are_reported_as_a_gap() -> None:
    async with running(event_buffer_size=3) as world:
        first = await change(world, "e1", "e2")

        class SlowStream(LocalStream):
            async def send(self, chunk: bytes) -> None:
                await change(world, "e3", "e4", "e5", "e6")

        request = EventsRead(topics={"Evaluation": ["*"]}, index=first)
        context = CallContext(peer=Identity(role="server", region="global", name="s"))
        with pytest.raises(EventsGoneError, match="fell behind"):
            await world.leader.dispatcher.dispatch_stream(
                "Event.Stream", msgspec.msgpack.encode(request), context, SlowStream()
            )


async def test_failure_to_build_events_is_reported_as_a_gap(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with running() as world, reading(world.leader, "Evaluation") as reader:
        await change(world, "e1")
        assert await keys(reader, 1) == ["e1"]
        with monkeypatch.context() as broken:
            broken.setattr(event_stream, "events_of", lambda *_: 1 / 0)
            await change(world, "e2")
        with pytest.raises(EventsGoneError, match="server skipped events"):
            await reader.line()


async def test_disabled_event_stream_is_reported() -> None:
    async with running(event_buffer_size=0) as world, reading(world.leader) as reader:
        with pytest.raises(UnsupportedError, match="enable_event_broker"):
            await reader.line()


# -- access control -------------------------------------------------------------------------------------------

NAMESPACES = """
namespace "default" { policy = "read"
  variables { path "app/*" { capabilities = ["list"] } } }
"""


async def status_of(world: World, *topics: str, **kwargs: Any) -> str:
    """Return the initial response to a reader."""
    try:
        async with reading(world.leader, *topics, **kwargs) as reader:
            return "open" if await reader.line() == {} else "strange"
    except PermissionDeniedError as error:
        return error.message


async def test_each_topic_requires_its_own_capability() -> None:
    async with managed() as root:
        await root.policy("jobs", NAMESPACES)
        await root.policy("nodes", 'node { policy = "read" }\noperator { policy = "read" }')
        jobs = (await root.token("jobs"))["SecretID"]
        nodes = (await root.token("nodes"))["SecretID"]
        job_topics = ("Job", "Evaluation", "Allocation", "Deployment", "HostVolume", "Variable")
        node_topics = ("Node", "Operator")
        others = ("*", "NodePool", "ACLToken", "ACLPolicy", "ACLRole", "ACLAuthMethod")
        for topic in (*job_topics, *node_topics, *others):
            statuses = [await status_of(root.world, topic, token=t) for t in (jobs, nodes, "")]
            expected = [topic in job_topics, topic in node_topics, False]
            assert statuses == [
                "open" if allowed else "Permission denied" for allowed in expected
            ], topic
            assert await status_of(root.world, topic, token=root.secret) == "open"
        assert await status_of(root.world, "Job", "Node", token=jobs) == "Permission denied"
        assert await status_of(root.world, "Job", token=jobs, namespace="red") != "open"


async def test_events_of_objects_that_a_caller_may_not_see_are_not_sent() -> None:
    async with managed() as root:
        await root.policy("jobs", NAMESPACES)
        token = (await root.token("jobs"))["SecretID"]
        core = root.world.leader.server.core
        await core.propose(c.NamespaceUpsert(namespaces=[Namespace(name="red")]))
        key = root.world.state.active_root_key()
        assert key is not None
        sealed = c.Sealed(key.key_id, b"n" * 12, b"data")
        for namespace, path in (("default", "app/a"), ("default", "b"), ("red", "app/c")):
            done = evaluation(path, namespace=namespace, status="complete")
            await core.propose(c.EvalUpsert(evals=[done]))
            await core.propose(c.VariableSet(namespace=namespace, path=path, sealed=sealed))
        await core.propose(c.VariableSet(namespace="default", path="app/z", sealed=sealed))
        async with reading(
            root.world.leader, "Evaluation", "Variable", token=token, namespace="*"
        ) as reader:
            assert await keys(reader, 4) == ["app/a", "app/a", "b", "app/z"]


@pytest.mark.parametrize("namespace", ["default", "*"])
async def test_stream_ends_when_its_token_is_revoked_or_loses_permissions(namespace: str) -> None:
    async with managed() as root:
        await root.policy("jobs", NAMESPACES)
        revoked, shrunk = [await root.token("jobs") for _ in range(2)]
        for action in ("revoke", "shrink"):
            secret = (revoked if action == "revoke" else shrunk)["SecretID"]
            async with reading(
                root.world.leader, "Job", token=secret, namespace=namespace
            ) as reader:
                assert await reader.line() == {}
                if action == "revoke":
                    await root.write_by_id(acl.DELETE_TOKEN, revoked["AccessorID"])
                else:
                    await root.policy("jobs", 'namespace "red" { policy = "read" }')
                await change(root.world, action)
                with pytest.raises(PermissionDeniedError):
                    await reader.line(seconds=5)


async def test_policy_change_that_keeps_access_does_not_end_the_stream() -> None:
    async with managed() as root:
        await root.policy("jobs", NAMESPACES)
        token = (await root.token("jobs"))["SecretID"]
        async with reading(root.world.leader, "Evaluation", token=token) as reader:
            assert await reader.line() == {}
            await root.policy("jobs", NAMESPACES + 'node { policy = "read" }')
            await change(root.world, "e1")
            assert await keys(reader, 1) == ["e1"]
