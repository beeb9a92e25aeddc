"""Routing uses the percent-encoded path, so names can contain any character."""

from urllib.parse import quote

import pytest
from aiohttp import web
from hypothesis import given
from hypothesis import strategies as st
from yarl import URL

from nomadpy.api.context import Api, Route
from nomadpy.api.routing import Router
from tests.support.api.serving import FakeCaller, json_answer, serving

TRICKY_NAMES = [
    "shop/plan",
    "shop/allocations",
    "shop/versions/1/tag",
    "a/b/../c",
    "a\nb",
    "a\r\nb",
    "a\\b",
    "a{b}",
    "a?b&c=d#e",
    "a%2Fb",
    "a+b;c",
    "работа",
    "仕事/計画",
    "\x1b[31m",
    "/",
    "..",
]


async def _handler(_api: Api, _request: web.Request) -> web.StreamResponse:
    raise AssertionError


ROUTES = Router(
    Route("GET", path, _handler)
    for path in ("/v1/node/{id}", "/v1/node/{id}/drain", "/v1/node/pool/{id}", "/v1/var/{id:.*}")
)


@given(st.text(min_size=1))
def test_any_name_round_trips_through_a_path(name: str) -> None:
    escaped = quote(name, safe="")
    for path in ("/v1/node/{}", "/v1/node/{}/drain", "/v1/node/pool/{}", "/v1/var/{}"):
        match = ROUTES.find(path.format(escaped))
        assert match is not None
        assert match.names == {"id": name}


@given(st.text())
def test_any_path_gets_a_response(path: str) -> None:
    match = ROUTES.find("/" + path)
    assert match is None or match.by_method


@pytest.mark.real_time
@pytest.mark.parametrize("job_id", TRICKY_NAMES)
async def test_a_job_is_read_planned_and_stopped_by_its_escaped_id(job_id: str) -> None:
    replies = ("Job__Get", "Job__Health", "Job__Summary", "Job__Plan", "Job__Deregister")
    caller = FakeCaller(**{name: json_answer({}) for name in replies})
    # Browsers and curl resolve dot segments, so these are escaped too.
    path = "/v1/job/" + quote(job_id, safe="").replace(".", "%2E")
    async with serving(caller) as api:
        for method, end, body, called in (
            ("GET", "", None, "Job.Get"),
            ("GET", "/health", None, "Job.Health"),
            ("GET", "/summary", None, "Job.Summary"),
            ("PUT", "/plan", {"Job": {"ID": job_id}}, "Job.Plan"),
            ("DELETE", "", None, "Job.Deregister"),
        ):
            url = URL(f"http://{api.server.addresses[0]}{path}{end}", encoded=True)
            async with api.session.request(method, url, json=body) as response:
                assert response.status == 200, await response.text()
            rpc_name, request = caller.calls[-1]
            id_getters = {"Job.Plan": lambda r: r.job["ID"], "Job.Deregister": lambda r: r.job_id}
            assert (rpc_name, id_getters.get(called, lambda r: r.id)(request)) == (called, job_id)


@pytest.mark.real_time
async def test_a_tag_and_its_job_may_hold_slashes() -> None:
    async with serving(FakeCaller(Job__Tag=json_answer({}))) as api:
        address = f"http://{api.server.addresses[0]}"
        url = URL(f"{address}/v1/job/a%2Fversions%2Fb/versions/v1%2Fold/tag", encoded=True)
        async with api.session.put(url, json={}) as response:
            assert response.status == 200
        assert (api.caller.last.job_id, api.caller.last.name) == ("a/versions/b", "v1/old")
