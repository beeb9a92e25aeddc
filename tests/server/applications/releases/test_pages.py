"""A release checks the pages that visitors use, and never a link that could be private."""

import pytest

from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.jobs.service import Service
from nomadpy.models.network.ingress import Route
from nomadpy.models.network.requests import PathRequests, ServiceRequests
from nomadpy.server.applications.releases.pages import busy_pages, has_whole_host, pages_of

BUSY = ["site/list", "site/api/items"]
FRONT = Route(service="front", jobs=("front",), prefixes=("site/",), certificate="")


def job(name, *services):
    return Job(id=name, task_groups=[TaskGroup(name=name, services=list(services))])


def test_only_busy_pages_without_an_id_are_requested():
    paths = [
        PathRequests(method=method, host="site", path=path, example=example, requests=requests)
        for method, path, example, requests in [
            ("GET", "/list", "/list", 50),
            ("POST", "/orders", "/orders", 50),
            ("GET", "/confirm/:id", "/confirm/8f3a91c2d7", 50),
            ("GET", "/app.js", "/app.js", 50),
            ("GET", "/wp-admin", "", 50),
            ("GET", "/cron", "/cron", 5),
        ]
    ]
    assert busy_pages([ServiceRequests(service="web", busiest_paths=paths)]) == ["site/list"]


def test_a_routed_service_gets_its_own_paths_without_a_stripped_prefix():
    route = Route(service="api", jobs=("api",), prefixes=("site/api/",), strip_path=True)
    pages = pages_of(job("api", Service(name="api", port_label="p80")), [FRONT, route], BUSY)
    assert [(page.path, page.url) for page in pages] == [
        ("/", "http://site/api/"),
        ("/items", "http://site/api/items"),
    ]


@pytest.mark.parametrize(
    ("tags", "expected"),
    [
        (["nomadpy.await-port=7000", "nomadpy.await-port=6379"], {7000}),
        ([], {80, 3000, 4000, 5000, 8000, 8080, 8888}),
    ],
)
def test_a_service_that_has_only_a_name_is_checked_on_its_http_ports(tags, expected):
    pages = pages_of(job("web", Service(name="web", tags=tags)), [FRONT], BUSY)
    assert {page.port for page in pages} == expected
    assert {page.path for page in pages} == {"/", "/list", "/api/items"}
    assert {page.hosts for page in pages} == {("site", "web")}


@pytest.mark.parametrize(("prefix", "expected"), [("admin/", True), ("site/api/", False)])
def test_redirects_are_followed_only_on_a_host_name_that_one_service_has(prefix, expected):
    routes = [FRONT, Route(service="api", jobs=("api",), prefixes=(prefix,))]
    page = pages_of(job("front", Service(name="front", port_label="p80")), routes, BUSY)[0]
    assert has_whole_host(page, routes) is expected
