"""Archived results work like any other, and a full namespace rejects runs instead of losing keys or notices."""

import asyncio
import base64

import pytest

from nomadpy.fsm.commands import NamespaceDelete, NamespaceUpsert
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.calls import JobDeregister, Write
from nomadpy.models.envelope import WriteOptions
from nomadpy.rpc.methods import jobs, runs
from nomadpy.runtime.errors import ConflictError, DefiniteError, NotFoundError
from nomadpy.server.workloads.runs import archive_plan
from nomadpy.state.schema import RUN_ARCHIVE_USAGE, RUN_LOCATOR, RUN_SEGMENTS, RUNS
from nomadpy.state.tables import run_limits
from tests.support.server.alert_world import Outbox, alerts
from tests.support.server.run_world import (
    canceled,
    finish,
    pass_retention_time,
    retry,
    submit,
    work,
)
from tests.support.server.server_world import SECOND, body, running
from tests.support.webhook_receiver import receiving

CHANNEL = {"type": "runs", "secret": "whsec_" + base64.b64encode(b"k" * 32).decode()}
ARCHIVED_S = 5


@pytest.fixture(autouse=True)
def few_rows(monkeypatch):
    monkeypatch.setattr(run_limits, "MAX_RESULT_BYTES", 20_000)
    monkeypatch.setattr(archive_plan, "SPARED_RESULTS", 1)


@pytest.fixture
def receiver():
    with receiving() as started:
        yield started


def is_archived(world, run):
    return world.state.run(run["ID"]) and not world.state.rows(RUNS).get(run["ID"])


async def flood(world, count=10, **fields):
    results = [await canceled(world, **fields) for _ in range(count)]
    await asyncio.sleep(ARCHIVED_S)
    return results


async def work_off(node):
    results = [await finish(node, await submit(node.world), 1) for _ in range(10)]
    await asyncio.sleep(ARCHIVED_S)
    return results


async def pages(world, **options):
    listed = []
    token = ""
    while True:
        answer = await world.read(runs.LIST, "work", per_page=4, next_token=token, **options)
        listed += [run["ID"] for run in body(answer)]
        if not (token := answer.next_token):
            return listed


async def until_rejected(world, accepted, job_id="work", prefix="auto"):
    """Add results with keys to `accepted`, and return the error that ends this."""
    with pytest.raises(DefiniteError) as rejected:
        for _ in range(60):
            accepted.append(await canceled(world, job_id=job_id, key=f"{prefix}-{len(accepted)}"))
            await asyncio.sleep(2)
    assert rejected.value.status == 429
    return rejected.value


async def test_an_archived_result_can_be_read_retried_and_deleted():
    async with running(3) as world:
        node = await world.node()
        await world.register(work())
        failed = await finish(node, await submit(world, key="a", meta={"n": "1"}), 3)
        await work_off(node)
        assert is_archived(world, failed)
        before = world.leader
        await world.leading.crash(power=True)
        await world.has_leader(not_=before)

        assert await world.get(runs.GET, failed["ID"], wait_ns=60 * SECOND) == failed
        assert await world.get(runs.GET, failed["RunJobID"]) == failed
        assert await submit(world, key="a", meta={"n": "1"}) == failed
        with pytest.raises(DefiniteError, match="different request"):
            await submit(world, key="a")
        [listed] = await world.get(runs.LIST, "work", flags={"key": "a"})
        assert listed["ID"] == failed["ID"]

        second = await finish(node, await retry(world, failed))
        assert (second["Attempt"], second["Meta"]) == (2, {"n": "1"})
        await work_off(node)
        assert is_archived(world, second)
        with pytest.raises(ConflictError, match=second["ID"]):
            await retry(world, failed)

        watching = asyncio.ensure_future(
            world.get(runs.GET, failed["ID"], min_index=failed["ModifyIndex"], wait_ns=60 * SECOND)
        )
        await world.call(runs.DELETE, Write(id=failed["ID"]))
        with pytest.raises(NotFoundError):
            await asyncio.wait_for(watching, 5)
        assert (await submit(world, key="a"))["State"] == "queued"
        await world.until(lambda: not world.state.rows(RUN_SEGMENTS).count("has_deleted", True))


async def test_pages_span_rows_and_segments_and_outlive_the_job():
    async with running() as world:
        await world.register(work())
        late = await submit(world)
        flooded = [run["ID"] for run in await flood(world) + await flood(world)]
        node = await world.node()
        await finish(node, late)
        flooded += [run["ID"] for run in await work_off(node)]
        assert is_archived(world, late)
        await world.call(jobs.DEREGISTER, JobDeregister(job_id="work", purge=True))

        assert await pages(world, reverse=True) == [late["ID"], *flooded]
        assert await pages(world) == [*reversed(flooded), late["ID"]]
        assert await pages(world, flags={"state": "succeeded"}) == [late["ID"]]


async def test_a_flood_keeps_all_results_but_only_the_child_jobs_of_the_newest():
    async with running() as world:
        await world.register(work())
        await world.register(work("quiet"))
        quiet = await canceled(world, job_id="quiet")
        results = await flood(world, 20)
        assert [await world.get(runs.GET, run["ID"]) for run in results] == results
        children = {job.id for job in world.state.jobs_by_parent("default", "work")}
        assert 0 < len(children) < 6
        assert children == {run["RunJobID"] for run in results[-len(children) :]}
        assert world.state.job("default", quiet["RunJobID"]) is not None


@pytest.mark.slow
async def test_archived_results_expire_on_time_without_an_alert():
    async with running() as world:
        await world.register(work(RunPolicy={"Retention": 3600 * SECOND}))
        first, *rest = await flood(world)
        # The retention clock must keep running when only the archive has results.
        for run in rest:
            await world.call(runs.DELETE, Write(id=run["ID"]))
        await asyncio.sleep(3600)
        assert is_archived(world, first)
        await asyncio.sleep(1200)
        with pytest.raises(NotFoundError):
            await world.get(runs.GET, first["ID"])
        assert not len(world.state.rows(RUN_LOCATOR))
        assert not alerts(world, "results-deleted-early")


async def test_a_new_namespace_does_not_inherit_archived_results():
    async with running() as world:
        propose = world.leader.server.core.propose
        create = NamespaceUpsert(namespaces=[Namespace(name="team")])
        await propose(create)
        await world.register(work(Namespace="team"), namespace="team")
        first, *_ = await flood(world, namespace="team")
        assert is_archived(world, first)
        options = WriteOptions(namespace="team")
        await world.call(jobs.DEREGISTER, JobDeregister(job_id="work", purge=True, options=options))
        await world.settled()
        await propose(NamespaceDelete(names=["team"]))
        await propose(create)
        assert world.state.run(first["ID"]) is None
        with pytest.raises(NotFoundError):
            await world.get(runs.LIST, "work", namespace="team")
        await asyncio.sleep(ARCHIVED_S)
        for spec in (RUN_SEGMENTS, RUN_LOCATOR, RUN_ARCHIVE_USAGE):
            assert not len(world.state.rows(spec))


async def test_a_full_archive_rejects_a_flood_until_its_generated_keys_are_an_hour_old(monkeypatch):
    monkeypatch.setattr(run_limits, "MAX_ARCHIVE_BYTES", 20_000)
    monkeypatch.setattr(run_limits, "ARCHIVE_SLACK_BYTES", 3000)
    monkeypatch.setattr(run_limits, "RESERVE_BYTES", 12_000)
    async with running() as world:
        await world.register(work())
        await world.register(work("quiet"))
        quiet, *_ = await flood(world, 5, job_id="quiet")
        assert is_archived(world, quiet)
        await pass_retention_time(world, 7200)
        accepted = []
        assert (await until_rejected(world, accepted)).subcode == "results-full"
        await canceled(world, job_id="quiet")

        await pass_retention_time(world, 3600)
        with pytest.raises(DefiniteError, match="too recent"):
            await submit(world)
        assert [await submit(world, key=f"auto-{n}") for n in range(len(accepted))] == accepted
        assert not alerts(world, "results-deleted-early")

        await pass_retention_time(world, 600)
        await submit(world)
        kept = [run for run in accepted if world.state.run(run["ID"])]
        assert len(accepted) / 2 < len(kept) < len(accepted)
        assert kept == accepted[-len(kept) :]
        assert await world.get(runs.GET, quiet["ID"]) == quiet
        [alert] = await world.until(lambda: alerts(world, "results-deleted-early"))
        assert 'job "work"' in alert.cause


async def test_a_full_archive_keeps_the_keys_that_callers_chose_for_the_whole_retention(
    monkeypatch,
):
    monkeypatch.setattr(run_limits, "MAX_ARCHIVE_BYTES", 20_000)
    monkeypatch.setattr(run_limits, "ARCHIVE_SLACK_BYTES", 3000)
    monkeypatch.setattr(run_limits, "RESERVE_BYTES", 12_000)
    async with running() as world:
        await world.register(work())
        accepted = []
        await until_rejected(world, accepted, prefix="invoice")
        await pass_retention_time(world, 6 * 86_400)
        assert [await submit(world, key=f"invoice-{n}") for n in range(len(accepted))] == accepted
        await pass_retention_time(world, 2 * 86_400)
        assert (await submit(world, key="invoice-0"))["ID"] != accepted[0]["ID"]


async def test_too_many_unsent_notices_reject_runs_and_none_is_lost(monkeypatch, receiver):
    monkeypatch.setattr(run_limits, "MAX_UNSENT_BYTES", 60_000)
    monkeypatch.setattr(run_limits, "RESERVE_BYTES", 20_000)
    async with running() as world:
        await world.register(work(RunPolicy={"Notify": "app"}))
        await world.register(work("quiet", RunPolicy={"Notify": "app"}))
        await world.register(work("silent"))
        accepted = []
        assert (await until_rejected(world, accepted)).subcode == "notices-full"
        assert not len(world.state.rows(RUN_SEGMENTS))
        await flood(world, job_id="silent")
        assert 'channel "app"' in (await until_rejected(world, accepted, "quiet")).message
        assert accepted[-1]["JobID"] == "quiet"

        outbox = Outbox(world, receiver)
        await outbox.add_channel("app", "default", **CHANNEL)
        await world.until(lambda: len(outbox.events("app")) == len(accepted))
        notified = {event["Run"]["ID"] for event in outbox.events("app")}
        assert notified == {run["ID"] for run in accepted}
        await world.until(lambda: is_archived(world, accepted[0]))
        await submit(world)
