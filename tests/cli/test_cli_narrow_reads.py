"""Commands that are about one stack, database, job or volume do not download the namespace's other ones."""

import contextlib

import pytest

from nomadpy.api_client.client import Client, Settings
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.routes.silences import unmatched_warning
from nomadpy.cli.commands.volume import find_volume
from nomadpy.cli.core.id_lookup import matching_jobs
from nomadpy.importers.jobs.stack import JobText, Stack
from nomadpy.postgres.status import list_databases
from nomadpy.stacks.apply import check_stack
from nomadpy.stacks.building.networking import uses_network
from nomadpy.stacks.deployed import read_stack
from nomadpy.stacks.operations.job_hints import warn_if_stack
from nomadpy.ui_worker.variable_users import variable_users
from tests.support.cli.faking import fake_agent, run


def unlimited_lists(agent):
    queries = [query for query, _ in agent.requests_to("GET /v1/jobs")]
    assert queries
    return [query for query in queries if not query.keys() & {"filter", "per_page"}]


@pytest.fixture
def agent(monkeypatch):
    routes = {
        "GET /v1/jobs": lambda query, _: [{"ID": "web"}] if "prefix" in query else [],
        "GET /v1/volumes": [],
        "GET /v1/vars": [],
    }
    with fake_agent(routes, monkeypatch) as running:
        yield running


@pytest.mark.parametrize(
    "read",
    [
        lambda client: read_stack(client, "default", "shop"),
        lambda client: uses_network(client, "shop", ("default",), is_requested=False),
        lambda client: warn_if_stack(client, "shop"),
        list_databases,
        lambda client: variable_users(client, "app"),
        lambda client: unmatched_warning(client, "default", "job/web"),
    ],
)
def test_the_servers_select_the_jobs(agent, read):
    with contextlib.closing(Client(Settings(agent.address, "", "default", ""))) as client:
        read(client)
    assert unlimited_lists(agent) == []


@pytest.mark.parametrize("other_id", ["web", "web-2"])
def test_a_deploy_finds_a_job_that_has_its_name_without_listing_the_others(agent, other_id):
    other = {"ID": other_id, "Namespace": "default"}
    agent.routes["GET /v1/jobs"] = lambda query, _: [other] if "prefix" in query else []
    agent.routes["GET /v1/namespace/default"] = {"Name": "default"}
    agent.routes["PUT /v1/job/web/plan"] = {}
    stack = Stack("shop", [JobText("web", "default", "", {"ID": "web"})], [], [])
    conflict = pytest.raises(CliError, match='"web" already exists and belongs to no stack')
    with (
        contextlib.closing(Client(Settings(agent.address, "", "default", ""))) as client,
        conflict if other_id == "web" else contextlib.nullcontext(),
    ):
        check_stack(client, stack, print, prune=False, keep=(), namespace="default")
    assert unlimited_lists(agent) == []


@pytest.mark.parametrize(("typed", "match_count", "sent"), [("etl", 1, 2), ("et", 51, 53)])
def test_finding_a_job_by_its_id_does_not_list_its_runs(agent, typed, match_count, sent):
    rows = [{"ID": "etl"}, *({"ID": f"etl/dispatch-{number}"} for number in range(50))]
    pages = []

    def list_jobs(query, _):
        pages.append(rows[: int(query.get("per_page", len(rows)))])
        return pages[-1]

    agent.routes["GET /v1/jobs"] = list_jobs
    with contextlib.closing(Client(Settings(agent.address, "", "default", ""))) as client:
        assert len(matching_jobs(client, typed)) == match_count
    assert sum(map(len, pages)) == sent


def test_finding_a_volume_does_not_list_the_others(agent):
    agent.routes["GET /v1/volumes"] = [{"ID": "1234", "Name": "data"}]
    with contextlib.closing(Client(Settings(agent.address, "", "default", ""))) as client:
        assert find_volume(client, "data")["ID"] == "1234"
    ((query, _),) = agent.requests_to("GET /v1/volumes")
    assert query["filter"] == 'Name == "data" or ID contains "data"'


def test_stack_ls_requests_only_the_jobs_of_stacks(agent, capsys):
    assert run(capsys, "stack", "ls")[0] == 0
    assert unlimited_lists(agent) == []
