"""A list whose filter names a job, a node, a parent or an owner reads only those rows, and returns what a scan would."""

from typing import Any

import pytest

from nomadpy.api_client.routes import job_filters
from nomadpy.models.calls import JobDispatch
from nomadpy.models.jobs.stack_meta import STACK_KEY
from nomadpy.rpc.methods import allocs, evals, jobs
from nomadpy.server.kernel.reads import filter_expression, narrowing
from nomadpy.server.kernel.reads.listing import Listing
from nomadpy.ui_worker.variable_users import CANDIDATES
from tests.support.server.server_world import World, job, running


@pytest.mark.parametrize(
    ("expression", "required"),
    [
        ('JobID == "a"', {("JobID",): "a"}),
        ('(A == 1 or B == 2) and Meta["k"] == v', {("Meta", "k"): "v"}),
        ("Meta.k == v and k in Meta", {("Meta", "k"): "v"}),
        ("k in Meta and A != 1", {("Meta", "k"): None}),
        ("A == 1 and B == 2 or C == 3", {}),
        ("not A == 1", {}),
        ("k not in Meta", {}),
        ("any Tasks as JobID { JobID == a }", {}),
    ],
)
def test_only_what_every_match_has_is_required(expression: str, required: dict) -> None:
    assert filter_expression.parse(expression).requirements == required


@pytest.fixture
def scanned(monkeypatch: pytest.MonkeyPatch) -> list[Any]:
    """The rows that lists have read."""
    rows: list[Any] = []
    read = Listing._from_token
    monkeypatch.setattr(
        Listing, "_from_token", lambda self: (rows.append(row) or row for row in read(self))
    )
    return rows


async def fill(world: World) -> None:
    await world.node()
    shop = {"Meta": {STACK_KEY: 'sh"op'}}
    await world.register(job("web", count=3) | shop)
    await world.register(job("etl", Type="batch", Update=None, ParameterizedJob={}) | shop)
    await world.register(job("blog", count=1) | {"Meta": {STACK_KEY: "blog"}})
    await world.call(jobs.DISPATCH, JobDispatch(job_id="etl"))
    for number in range(3):
        await world.register(job(f"other-{number}", count=1))
    await world.settled()


async def test_an_index_returns_the_rows_of_a_scan_and_reads_no_others(scanned: list[Any]) -> None:
    async with running() as world:
        await fill(world)
        for method, expression, extra_rows in (
            (jobs.LIST, job_filters.in_stack('sh"op'), 0),
            (jobs.LIST, job_filters.children_of("etl"), 0),
            (jobs.LIST, job_filters.STACK_MEMBERS, 1),
            (allocs.LIST, 'JobID == "web"', 0),
            (evals.LIST, 'JobID == "web"', 0),
        ):
            # Parentheses keep the server from using an index.
            expected = await world.get(method, filter=f"({expression})")
            assert 0 < len(expected) + extra_rows < len(scanned)
            scanned.clear()
            assert await world.get(method, filter=expression) == expected
            assert len(scanned) == len(expected) + extra_rows
            scanned.clear()
        rows = await world.get(evals.LIST, flags={"job": "web"})
        assert len(rows) == len(scanned)
        assert await world.get(jobs.LIST, filter=job_filters.in_stack("blog"), namespace="x") == []


async def test_pages_continue_across_an_index_and_a_scan(monkeypatch: pytest.MonkeyPatch) -> None:
    async with running() as world:
        await fill(world)
        options = {"filter": 'JobID == "web"'}
        expected = await world.get(allocs.LIST, **options)
        token = (await world.read(allocs.LIST, per_page=1, **options)).next_token
        assert await world.get(allocs.LIST, next_token=token, **options) == expected[1:]
        monkeypatch.setattr(narrowing, "MAX_SORTED", 1)
        assert await world.get(allocs.LIST, next_token=token, per_page=2, **options) == expected[1:]


async def test_only_jobs_with_secrets_or_templates_can_use_a_variable() -> None:
    async with running() as world:
        await world.register(job("plain"))
        for name, block in (
            ("secret", {"Secrets": [{"Name": "db", "Provider": "nomad", "Path": "app"}]}),
            ("template", {"Templates": [{"EmbeddedTmpl": "text", "DestPath": "local/file"}]}),
        ):
            spec = job(name)
            spec["TaskGroups"][0]["Tasks"][0] |= block
            await world.register(spec)
        rows = await world.get(jobs.LIST, filter=CANDIDATES)
        assert [row["ID"] for row in rows] == ["secret", "template"]
