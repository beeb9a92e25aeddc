"""Blocking queries, consistency modes and pagination."""

import asyncio
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from nomadpy.models.calls import ClientAllocsRequest, JobDeregister, Read
from nomadpy.models.envelope import QueryOptions
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import allocs, deployments, evals, jobs
from nomadpy.rpc.methods import nodes as node_methods
from nomadpy.runtime.errors import InvalidRequestError, NoLeaderError, NotFoundError
from nomadpy.server.kernel.reads.listing import Listing
from nomadpy.server.kernel.reads.query import check_uuid, check_uuid_prefix
from nomadpy.state.engine.ordered import SortedKeys, Span
from nomadpy.state.engine.table import Table
from tests.support.server.server_world import SECOND, FakeNode, World, body, job, running

# -- blocking -----------------------------------------------------------------------------------------


async def purge(world: World, job_id: str) -> Any:
    return body(await world.call(jobs.DEREGISTER, JobDeregister(job_id=job_id, purge=True)))


async def timed(work: Any) -> tuple[float, Any]:
    loop = asyncio.get_running_loop()
    start = loop.time()
    result = await work
    return loop.time() - start, result


async def test_read_without_an_index_returns_immediately() -> None:
    async with running() as world:
        await world.register(job("web"))
        await world.settled()
        elapsed, response = await timed(world.read(jobs.GET, "web"))
        assert elapsed < 0.1
        assert response.index == world.state.job("default", "web").modify_index  # type: ignore[union-attr]
        assert (response.known_leader, response.last_contact_ms) == (True, 0)


async def test_a_blocking_read_returns_when_its_index_grows() -> None:
    async with running() as world:
        await world.register(job("web", Meta={"a": "1"}))
        await world.settled()
        first = await world.read(jobs.GET, "web")
        async with asyncio.TaskGroup() as group:
            waiting = group.create_task(
                timed(world.read(jobs.GET, "web", min_index=first.index, wait_ns=60 * SECOND))
            )
            await asyncio.sleep(5.0)
            assert not waiting.done()
            await world.register(job("web", Meta={"a": "2"}))
        elapsed, response = waiting.result()
        assert 5.0 <= elapsed < 6.0
        assert response.index > first.index
        assert body(response)["Meta"] == {"a": "2"}


async def test_a_change_of_another_row_keeps_a_read_waiting() -> None:
    async with running() as world:
        await world.register(job("web"))
        await world.settled()
        first = await world.read(jobs.GET, "web")
        async with asyncio.TaskGroup() as group:
            waiting = group.create_task(
                timed(world.read(jobs.GET, "web", min_index=first.index, wait_ns=10 * SECOND))
            )
            for number in range(3):
                await asyncio.sleep(1.0)
                await world.register(job(f"other-{number}"))
        elapsed, response = waiting.result()
        assert elapsed >= 10.0
        assert response.index == first.index


async def test_timeout_returns_current_data_with_at_most_a_sixteenth_of_jitter() -> None:
    async with running() as world:
        await world.register(job("web"))
        await world.settled()
        await world.health_recorded()
        first = await world.read(jobs.LIST)
        times = []
        for _ in range(8):
            elapsed, response = await timed(
                world.read(jobs.LIST, min_index=first.index, wait_ns=2 * SECOND)
            )
            assert response.index == first.index
            assert [row["ID"] for row in body(response)] == ["web"]
            times.append(elapsed)
        assert all(2.0 <= elapsed <= 2.0 * 17 / 16 + 0.05 for elapsed in times)
        assert len(set(times)) == len(times), "readers that started together come back together"


@pytest.mark.parametrize("wait_ns", [0, -5, 3_600 * SECOND])
async def test_missing_or_excessive_wait_is_five_minutes(wait_ns: int) -> None:
    async with running() as world:
        elapsed, _ = await timed(world.read(jobs.LIST, min_index=10**6, wait_ns=wait_ns))
        assert 300.0 <= elapsed <= 300.0 * 17 / 16 + 0.05


async def test_an_object_that_is_missing_is_not_found_with_an_index_to_wait_on() -> None:
    async with running() as world:
        await world.register(job("other"))
        await world.settled()
        with pytest.raises(NotFoundError) as caught:
            await world.read(jobs.GET, "web")
        assert caught.value.message == "job not found"
        assert caught.value.details["index"] == world.state.table_index("jobs") > 0
        assert caught.value.details["known_leader"] is True

        async with asyncio.TaskGroup() as group:
            index = caught.value.details["index"]
            waiting = group.create_task(
                timed(world.read(jobs.GET, "web", min_index=index, wait_ns=60 * SECOND))
            )
            await asyncio.sleep(2.0)
            await world.register(job("web"))
        elapsed, response = waiting.result()
        assert 2.0 <= elapsed < 3.0
        assert body(response)["ID"] == "web"


async def test_delete_advances_the_list_index_and_wakes_object_watchers() -> None:
    async with running() as world:
        await world.register(job("web"))
        await world.settled()
        await world.health_recorded()
        listed = await world.read(jobs.LIST)
        result = await world.read(jobs.GET, "web")
        async with asyncio.TaskGroup() as group:
            rows = group.create_task(
                world.read(jobs.LIST, min_index=listed.index, wait_ns=60 * SECOND)
            )

            async def gone() -> int:
                with pytest.raises(NotFoundError) as caught:
                    await world.read(jobs.GET, "web", min_index=result.index, wait_ns=60 * SECOND)
                return int(caught.value.details["index"])

            waiting = group.create_task(gone())
            await asyncio.sleep(1.0)
            response = await purge(world, "web")
        assert body(rows.result()) == []
        assert rows.result().index >= response["JobModifyIndex"]
        assert waiting.result() > result.index


async def test_an_empty_list_of_a_new_cluster_has_an_index_to_wait_with() -> None:
    async with running() as world:
        for method in (jobs.LIST, allocs.LIST):
            response = await world.read(method)
            assert (response.index, response.body) == (1, b"[]")


async def test_canceled_read_leaks_no_watch() -> None:
    async with running() as world:
        watch = world.leader.store.watch
        before = len(watch)
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(3):
                await world.read(jobs.LIST, min_index=10**6)
        assert len(watch) == before


async def test_the_node_wakes_for_its_own_allocations_only() -> None:
    async with running() as world:
        node_a, node_b = await world.node("n0"), await world.node("n1")
        await world.register(
            job(
                "pinned",
                Constraints=[
                    {"LTarget": "${node.unique.id}", "RTarget": node_a.id, "Operand": "="}
                ],
            )
        )
        await world.settled()
        result = await world.read(node_methods.ALLOCATIONS, node_a.id)
        assert len(body(result)) == 1
        waiters = await asyncio.gather(
            timed(_client_allocs(world, node_b, 10**6, 3)),
            timed(_client_allocs(world, node_a, 1, 3)),
        )
        assert waiters[0][0] >= 3.0
        assert waiters[1][0] < 0.1
        assert list(waiters[1][1].allocs) == [node_a.allocs()[0].id]


async def _client_allocs(world: World, node: FakeNode, index: int, wait_s: int) -> Any:
    options = QueryOptions(min_index=index, wait_ns=wait_s * SECOND, allow_stale=True)
    return await world.call(
        node_methods.CLIENT_ALLOCS,
        ClientAllocsRequest(node_id=node.id, secret_id=node.node.secret_id, options=options),
    )


# -- consistency -----------------------------------------------------------------------------------


async def test_a_default_read_on_any_server_sees_every_acknowledged_write() -> None:
    async with running(3) as world:
        leader, slow = world.leading, world.followers[0]
        world.cluster.network.slow(leader.name, slow.server.settings.name, (0.05, 0.2))
        for number in range(10):
            await world.register(job("web", Meta={"n": str(number)}))
            result = await world.get(jobs.GET, "web", at=slow)
            assert result["Meta"] == {"n": str(number)}


async def test_stale_read_uses_local_state() -> None:
    async with running(3) as world:
        await world.register(job("web", Meta={"n": "1"}))
        await world.caught_up()
        slow = world.followers[0]
        world.cluster.network.block(world.leading.name, slow.server.settings.name)
        await world.register(job("web", Meta={"n": "2"}))
        elapsed, response = await timed(world.read(jobs.GET, "web", at=slow, allow_stale=True))
        assert elapsed < 0.01
        assert body(response)["Meta"] == {"n": "1"}
        await asyncio.sleep(0.5)
        response = await world.read(jobs.GET, "web", at=slow, allow_stale=True)
        assert response.last_contact_ms >= 400


async def test_without_a_leader_default_reads_fail_promptly_and_stale_reads_succeed() -> None:
    async with running(3) as world:
        await world.register(job("web"))
        await world.caught_up()
        last = world.followers[0]
        for server in world.servers:
            if server.process is not last:
                await server.crash(power=False)
        elapsed, error = await timed(_failure(world.read(jobs.GET, "web", at=last)))
        assert isinstance(error, NoLeaderError)
        assert error.message == "No cluster leader"
        assert elapsed <= 5.5
        await asyncio.sleep(5.0)
        stale = await world.read(jobs.GET, "web", at=last, allow_stale=True)
        assert body(stale)["ID"] == "web"
        assert stale.known_leader is False
        assert stale.last_contact_ms > 5000


async def test_server_that_never_had_a_leader_serves_stale_reads() -> None:
    async with running(3, form=False) as world:
        only = world.servers[0]
        await only.start()
        assert only.process is not None
        await asyncio.sleep(3.0)
        response = await world.read(jobs.LIST, at=only.process, allow_stale=True)
        assert body(response) == []
        assert response.known_leader is False
        assert response.last_contact_ms >= 2900


async def test_a_leader_that_was_cut_off_does_not_answer_a_default_read() -> None:
    async with running(3) as world:
        await world.register(job("web", Meta={"n": "1"}))
        old = world.leading
        assert old.process is not None
        others = [s.name for s in world.servers if s is not old]
        world.cluster.network.partition([old.name], others)
        # Query immediately, while it still considers itself the leader.
        async with asyncio.TaskGroup() as group:
            pending = group.create_task(_failure(world.read(jobs.GET, "web", at=old.process)))
            await asyncio.sleep(0)
        assert isinstance(pending.result(), NoLeaderError)


async def test_default_read_survives_a_leader_crash() -> None:
    async with running(3) as world:
        await world.register(job("web"))
        follower = world.followers[0]
        async with asyncio.TaskGroup() as group:
            pending = group.create_task(world.get(jobs.GET, "web", at=follower))
            await world.leading.crash(power=False)
        assert pending.result()["ID"] == "web"


async def test_default_read_survives_an_unresponsive_leader() -> None:
    async with running(3) as world:
        await world.register(job("web"))
        follower = world.followers[0]
        async with asyncio.TaskGroup() as group:
            await world.leading.crash(power=True)
            pending = group.create_task(world.get(jobs.GET, "web", at=follower))
        assert pending.result()["ID"] == "web"


async def _failure(work: Any) -> BaseException | None:
    try:
        await work
    except Exception as error:
        return error
    return None


# -- pages ------------------------------------------------------------------------------------------------


class Row(msgspec.Struct, frozen=True):
    number: int
    id: str


async def pages(world: World, method: Method[Any, Any], **options: Any) -> list[str]:
    """The ids of a list, read page by page."""
    ids: list[str] = []
    token = ""
    for _ in range(50):
        response = await world.read(method, next_token=token, **options)
        rows = body(response)
        assert len(rows) <= options["per_page"]
        ids += [row["ID"] for row in rows]
        token = response.next_token
        if not token:
            return ids
    raise AssertionError(f"{method} has no last page")


@pytest.mark.parametrize(
    "method",
    [jobs.LIST, jobs.STATUSES, allocs.LIST, evals.LIST, node_methods.LIST, deployments.LIST],
)
@pytest.mark.parametrize("reverse", [False, True])
async def test_pages_add_up_to_the_full_list(method: Method[Any, Any], reverse: bool) -> None:
    async with running() as world:
        for number in range(5):
            await world.node(f"n{number}")
        for number in range(11):
            await world.register(job(f"p{number}", Update={"MaxParallel": 1}))
        await world.settled()
        all_ids = [row["ID"] for row in await world.get(method, reverse=reverse)]
        assert len(all_ids) >= 5
        opposite = [row["ID"] for row in await world.get(method, reverse=not reverse)]
        assert all_ids == opposite[::-1]
        for per_page in (1, 2, 3):
            assert await pages(world, method, per_page=per_page, reverse=reverse) == all_ids


async def test_token_names_the_first_row_of_the_next_page() -> None:
    async with running() as world:
        for number in range(3):
            await world.register(job(f"p{number}"))
        first = await world.read(jobs.LIST, per_page=1)
        assert (first.next_token, [r["ID"] for r in body(first)]) == ("default.p1", ["p0"])
        last = await world.read(jobs.LIST, per_page=2, next_token="default.p1")
        assert (last.next_token, [r["ID"] for r in body(last)]) == ("", ["p1", "p2"])
        # The row it names may be gone: the page begins at the next one.
        await purge(world, "p1")
        response = await world.get(jobs.LIST, per_page=1, next_token="default.p1")
        assert [row["ID"] for row in response] == ["p2"]


async def test_filter_applies_before_pagination() -> None:
    async with running() as world:
        for number in range(6):
            await world.register(job(f"p{number}", Meta={"even": str(number % 2 == 0)}))
        where = 'Meta.even == "True"'
        first = await world.read(jobs.LIST, per_page=2, filter=where)
        assert [r["ID"] for r in body(first)] == ["p0", "p2"]
        assert first.next_token == "default.p4"
        assert await pages(world, jobs.LIST, per_page=2, filter=where) == ["p0", "p2", "p4"]


def numbered(numbers: list[int]) -> Span[Row]:
    """Rows by number and id."""
    places = SortedKeys.of((number, f"id-{number}") for number in numbers)
    return Span(places, lambda sort_key: Row(*sort_key))


def page(rows: Span[Row], options: QueryOptions) -> Listing[Row]:
    listing = Listing(rows, options, token=lambda r: (r.number, r.id), row=lambda r: r.number)
    assert list(listing.steps()) == []
    return listing


@given(
    numbers=st.lists(st.integers(0, 10**12), unique=True, max_size=30),
    per_page=st.integers(1, 7),
    reverse=st.booleans(),
    keep=st.integers(1, 3),
)
def test_pages_by_number_cover_every_row_once(
    numbers: list[int], per_page: int, reverse: bool, keep: int
) -> None:
    rows = numbered(numbers).where(lambda row: row.number % keep == 0)
    listed: list[int] = []
    token = ""
    while True:
        options = QueryOptions(per_page=per_page, next_token=token, reverse=reverse)
        cut = page(rows, options)
        listed += cut.rows
        token = cut.next_token
        if not token:
            break
    assert listed == sorted((n for n in numbers if n % keep == 0), reverse=reverse)


@pytest.mark.parametrize("token", ["nonsense", "x.id", ".", "\N{SUPERSCRIPT TWO}.a", "-1.x"])
def test_a_token_of_another_list_is_rejected(token: str) -> None:
    with pytest.raises(InvalidRequestError):
        page(numbered([1, 2]), QueryOptions(per_page=1, next_token=token))


def test_negative_page_size_is_rejected() -> None:
    with pytest.raises(InvalidRequestError, match="per_page"):
        page(numbered([1]), QueryOptions(per_page=-1))


async def test_a_page_reads_and_encodes_only_its_own_rows(monkeypatch: pytest.MonkeyPatch) -> None:
    async with running() as world:
        for number in range(30):
            await world.register(job(f"p{number:02}"))
        await world.settled()
        read: list[object] = []
        get = Table.get
        monkeypatch.setattr(Table, "get", lambda table, key: read.append(key) or get(table, key))
        queries = world.leader.server.queries
        for method in (jobs.LIST, jobs.STATUSES, evals.LIST):
            for options in ({}, {"reverse": True}, {"next_token": "default.p20"}):
                if method is not jobs.LIST and "next_token" in options:
                    continue
                read.clear()
                before = queries.rows.encoded
                assert len(body(await world.read(method, per_page=3, **options))) == 3
                # The row after the page gives the token. A row may need others: a summary, allocations.
                assert len(read) <= 16, (method, options, read)
                assert queries.rows.encoded - before <= 3


async def test_list_watchers_share_one_encoding() -> None:
    async with running() as world:
        await world.register(job("web"))
        await world.settled()
        first = await world.read(jobs.LIST)
        async with asyncio.TaskGroup() as group:
            waiting = [
                group.create_task(world.read(jobs.LIST, min_index=first.index, wait_ns=60 * SECOND))
                for _ in range(50)
            ]
            await asyncio.sleep(1.0)
            before = world.leader.server.queries.rows.encoded
            await world.register(job("other"))
        responses = [task.result() for task in waiting]
        assert len({id(response.body) for response in responses}) <= 2
        assert world.leader.server.queries.rows.encoded - before <= 3


# -- ids ----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("prefix", "text"),
    [
        ("abc", "alloc lookup failed: index error: Input (without hyphens) must be even length"),
        ("zz", "Invalid UUID"),
        ("ab-c", "must be even length"),
        ("ab" * 20, "Invalid UUID length"),
    ],
)
async def test_invalid_uuid_prefix_error_matches_nomad(prefix: str, text: str) -> None:
    async with running() as world:
        with pytest.raises(InvalidRequestError) as caught:
            await world.read(allocs.LIST, prefix=prefix)
        assert text in caught.value.message
        assert caught.value.status == 500


@pytest.mark.parametrize("prefix", ["", "ab", "AB", "abcd-ef"])
def test_hexadecimal_prefixes_of_even_length_pass(prefix: str) -> None:
    check_uuid_prefix(prefix, "node")


async def test_an_id_of_another_length_is_an_error_not_a_missing_object() -> None:
    with pytest.raises(InvalidRequestError, match="UUID must be 36 characters") as caught:
        check_uuid("abc", "eval")
    assert caught.value.status == 500
    async with running() as world:
        with pytest.raises(InvalidRequestError, match="node lookup failed"):
            await world.read(node_methods.GET, "abc")
        with pytest.raises(NotFoundError, match="node not found"):
            await world.read(node_methods.GET, "0" * 36)


async def test_prefix_lists_matching_objects() -> None:
    async with running() as world:
        nodes = [await world.node(f"n{number}") for number in range(4)]
        for node in nodes:
            rows = await world.get(node_methods.LIST, prefix=node.id[:8])
            assert [row["ID"] for row in rows] == [node.id]
        request = Read(options=QueryOptions(prefix=nodes[0].id[:8], per_page=1))
        assert body(await world.call(node_methods.LIST, request))[0]["ID"] == nodes[0].id
