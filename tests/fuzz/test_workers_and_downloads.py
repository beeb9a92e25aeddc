"""Seeded fuzzing of the parsers behind warm workers, downloads, node reports and outgoing connections."""

import asyncio
import contextlib
import json
from types import SimpleNamespace
from unittest import mock

import aiohttp
import msgspec
import pytest
from multidict import CIMultiDict

from nomadpy.agent.ingress.runtime_api import parse_info
from nomadpy.agent.workers.response import read_batch, read_outcome
from nomadpy.api.runs import conditional
from nomadpy.api.runs.submissions import Form
from nomadpy.chaos.exploration.violations import Violations
from nomadpy.models.calls.runs import Assignment
from nomadpy.models.faults import split_port
from nomadpy.models.images import Blob
from nomadpy.models.jobs.run_outputs import parse_output
from nomadpy.models.nodes.dependencies import parse_failures
from nomadpy.models.nodes.outside_load import parse_load
from nomadpy.runtime.errors import InvalidRequestError, TooLargeError
from nomadpy.runtime.network.content_disposition import parameter_of
from nomadpy.runtime.network.http_proxy import ProxyRule
from nomadpy.server.storage.run_files.following import _parse_cursor
from tests.importers.test_helm_charts import http_route, matching
from tests.importers.test_kubernetes import k8s, pod, routes, service
from tests.support.mutations import mutations

ALLOC_ID = "0b9f6c1e-5d0a-4c57-9a53-7e2f1c8d4b36"
REWRITE = {"path": {"type": "ReplacePrefixMatch", "replacePrefixMatch": "/"}}
RULE = matching("/api") | {
    "timeouts": {"request": "5s"},
    "filters": [
        {"type": "URLRewrite", "urlRewrite": REWRITE},
        {"type": "RequestHeaderModifier", "requestHeaderModifier": {"remove": ["C"]}},
    ],
}


def selection(text):
    headers = CIMultiDict(line.partition(": ")[::2] for line in text.split("|"))
    chosen = conditional.select(SimpleNamespace(method="GET", headers=headers), '"a"', 100)
    assert 0 <= chosen.start <= chosen.start + chosen.length <= 100
    return chosen.status == 206


def form(text):
    parsed = Form.from_urlencoded(text.encode())
    return msgspec.msgpack.encode((parsed.request(), parsed.sources))


def imported_routes(text):
    try:
        spec = json.loads(text)
    except ValueError:
        return None
    return routes(k8s(http_route() | {"spec": spec}, service("web"), pod("web")))


# Each parser, a valid input, and its documented errors.
PARSERS = {
    "range": (selection, 'Range: bytes=5-9, 200-|If-Match: W/"b", "a"|If-None-Match: "c"', ()),
    "form": (
        form,
        "a=%C3%A9&_charset_=utf-8&Count=2&StartWithin=90s&InputsFrom=n=run:a/b",
        (InvalidRequestError, TooLargeError),
    ),
    "sources": (form, 'InputsFrom=[{"Run":"a","Output":"b"}]', InvalidRequestError),
    "output": (parse_output, "name=run:a/b", ()),
    "cursor": (_parse_cursor, f"{ALLOC_ID}.1.17", InvalidRequestError),
    "disposition": (
        lambda text: parameter_of(text, "filename"),
        "attachment; filename*0*=utf-8''%C3%A9; filename*1=\"b\"",
        ValueError,
    ),
    "load": (parse_load, "cpu=10,memory=6144,disk=0", ()),
    "dependencies": (parse_failures, '[{"Name":"a","Stage":"failed","Summary":"b"}]', ()),
    "ingress info": (parse_info, "Pid: 17\nUptime_sec: 5\n", ()),
    "fault port": (split_port, "web:8080", ()),
    "invariant": (lambda text: Violations().update(text, 1, {17: 2}), "rows: [3, 4]\nid 17", ()),
    "proxy": (
        lambda text: ProxyRule(http=text).proxy_for("http://a.example"),
        "http://user:secret@[2001:db8::1]:3128",
        ValueError,
    ),
    "proxy exceptions": (
        lambda text: ProxyRule(http="proxy", exceptions=text).proxy_for("http://192.0.2.1"),
        "10.0.0.0/8,.example.org:80, *.test,[::1]:80",
        (),
    ),
    "HTTP route": (imported_routes, json.dumps(http_route(RULE)["spec"]), InvalidRequestError),
}


@pytest.mark.parametrize("name", PARSERS)
def test_a_parser_raises_only_its_documented_error(name):
    parse, sample, errors = PARSERS[name]
    assert parse(sample)
    for text in mutations(sample):
        with contextlib.suppress(errors):
            parse(text)


def test_a_deeply_nested_report_of_dependencies_is_unreadable():
    (failure,) = parse_failures('[{"New":' + "[" * 100_000)
    assert "unreadable" in failure.summary


@pytest.mark.parametrize("parameters", ["name*=a; name*0=b", "name*=unicode_escape''%5Cud800"])
def test_a_name_that_is_not_text_is_rejected(parameters):
    with pytest.raises(ValueError, match="a name"):
        parameter_of(f"form-data; {parameters}", "name")


@pytest.mark.parametrize(
    ("parameters", "expected"),
    [('name="; name*=a; name*0=b"', "; name*=a; name*0=b"), ("name*0=a; name*1*=%62", "ab")],
)
def test_quoted_text_and_numbered_parts_are_not_taken_for_mixed_parts(parameters, expected):
    assert parameter_of(f"form-data; {parameters}", "name") == expected


RESPONSE = (
    '--b\r\nContent-Disposition: attachment; filename="a/b.txt"\r\nContent-Length: 3\r\n\r\none\r\n'
    "--b\r\nContent-Type: text/plain\r\n\r\ntwo\r\n--b--\r\n"
)


def response_with(body, headers):
    content = aiohttp.StreamReader(mock.Mock(), 1 << 16, loop=asyncio.get_running_loop())
    content.feed_data(body.encode())
    content.feed_eof()
    return SimpleNamespace(status=200, headers=CIMultiDict(headers), content=content)


def open_staging():
    staging = mock.AsyncMock(end_file=lambda: Blob(digest="sha256:0", size=3))
    return contextlib.nullcontext(staging)


async def outcome_of(body, *, has_length=True):
    headers = {"Content-Type": "multipart/mixed; boundary=b"}
    if has_length:
        headers["Content-Length"] = str(len(body))
    assignment = Assignment(run_id="run", execution=1)
    return await read_outcome(
        assignment, "main", response_with(body, headers), open_staging, lambda _: None
    )


async def test_any_response_of_a_worker_is_stored_or_rejected():
    outcome = await outcome_of(RESPONSE)
    assert (outcome.outputs[0].name, outcome.printed.stdout) == ("a/b.txt", "two")
    for text in mutations(RESPONSE):
        outcome = await outcome_of(text)
        assert outcome.ending in ("succeeded", "rejected")
        msgspec.msgpack.encode(outcome)


async def test_a_worker_cannot_keep_its_node_busy_with_an_endless_preamble():
    assert (await outcome_of("\n" * 1000 + RESPONSE)).ending == "rejected"


async def test_a_multipart_response_without_a_length_counts_as_cut_wherever_it_ends():
    for end in range(len(RESPONSE) - len("--\r\n")):
        with pytest.raises(aiohttp.ClientPayloadError):
            await outcome_of(RESPONSE[:end], has_length=False)


async def test_any_response_to_a_batch_gives_each_run_an_outcome():
    assignments = [Assignment(run_id=name, execution=1) for name in "abc"]

    async def endings(body):
        response = response_with(body, {"Content-Length": str(len(body))})
        outcomes = await read_batch(assignments, "main", response, open_staging)
        assert [outcome.run_id for outcome in outcomes] == list("abc")
        msgspec.msgpack.encode(outcomes)
        return [outcome.ending for outcome in outcomes]

    sample = '[{"Body": [1]}, {"Status": 422, "Body": "bm8=", "Base64": true}, {"Status": 503}]'
    assert await endings(sample) == ["succeeded", "rejected", "failed"]
    assert await endings("[{}, {}]") == ["crashed_in_company"] * 3
    for text in mutations(sample):
        await endings(text)
