"""Requests generated from docs/openapi.json always get documented responses, and never an unhandled error.

The agent runs only mock driver tasks, and gets no request that would make it connect to an address.
"""

import copy
import re
from collections.abc import Iterator
from typing import Any, NamedTuple

import pytest
import requests
import schemathesis
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st
from schemathesis.specs.openapi.checks import (
    content_type_conformance,
    response_schema_conformance,
    status_code_conformance,
)

from nomadpy.demo.cluster import free_ports
from tests.support import selection
from tests.support.waiting import wait
from tests.support.wire.dev_agent import is_healthy, running
from tests.support.wire.openapi import documented, openapi, strict
from tests.support.wire.route_table import RouteFacts

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

EXAMPLES = 100 if selection.LONG else 10
RESPONSE_TIMEOUT_S = 20.0
CHECKS = [response_schema_conformance, content_type_conformance, status_code_conformance]

CALLS_ADDRESSES = (
    "/v1/agent/join",
    "/v1/agent/servers",
    "/v1/acl/auth-method",
    "/v1/acl/login",
    "/v1/acl/oidc",
    "/v1/alerts/channel/",
)
ENDLESS = (
    "/v1/event/stream",
    "/v1/framework/{id}/stream",
    "/api/v1/scheduler",
    "/v1/agent/monitor",
    "/v1/agent/monitor/export",
    "/v1/client/allocation/{alloc}/exec",
    "/v1/client/allocation/{alloc}/port-forward",
    "/v1/client/allocation/{alloc}/relay",
    "/v1/job/{job}/action",
)
"""Streams; they have tests of their own."""
NOT_SENT = ("region", "index", "wait")
"""There is only one region, and the other parameters would just block."""
ORDER = ("GET", "POST", "PUT", "DELETE")
OPERATIONS = sorted(
    (
        (method, facts)
        for method, facts in documented()
        if facts.path not in ENDLESS and not facts.path.startswith(CALLS_ADDRESSES)
    ),
    key=lambda pair: ORDER.index(pair[0]),
)
NEVER_SUCCEEDS = (
    "/v1/agent/faults/",
    "/v1/fault/",
    "/v1/backup/",
    "/v1/stack/{name}",
    "/v1/image/",
    "/v1/acl/role/",
    "/v1/acl/binding-rule/",
    "/v1/scaling/policy/",
    "/v1/volume/host/",
    "/v1/client/volumes/",
    "/v1/volume/csi/",
    "/v1/volumes/external",
    "/v1/volumes/snapshot",
    "/v1/plugin/csi/",
    "/v1/network/check",
    "/v1/agent/pprof/",
    "/debug/pprof/",
    "/v1/client/fs/",
    "/v1/cluster/authority",
    "/v1/cluster/ca-rotation",
    "/v1/framework/",
    "/v1/executor/",
    "/v1/run/{id}/output",
    "/v1/release/",
    "/v1/sentinel/policy/",
    "/v1/recommendation/",
    "/v1/node/pool/{pool}/scaling",
)
"""Reads of objects that this agent lacks, or whose names cannot be derived from the document."""

JOB = {
    "ID": "web",
    "Datacenters": ["dc1"],
    "TaskGroups": [
        {
            "Name": "g",
            "Tasks": [{"Name": "t", "Driver": "mock_driver", "Config": {"run_for": "1h"}}],
        }
    ],
}
CREATED = {
    "jobs": {"Job": JOB, "Submission": {"Source": "x", "Format": "hcl2"}},
    "var/app": {"Items": {"k": "v"}},
    "quota": {"Name": "default", "Limits": [{"Region": "global", "RegionLimit": {"CPU": 9}}]},
    "node/pools": {"Name": "spare"},
    "acl/policy/default": {"Name": "default", "Rules": 'node { policy = "read" }'},
    "acl/role": {"Name": "default", "Policies": [{"Name": "default"}]},
    "acl/token": {"Name": "spare", "Type": "client", "Policies": ["default"]},
}
NARROWING = tuple("filter next_token per_page prefix namespace node_id server_id nodes".split())
"""Parameters whose random values give an empty result or an error."""
IN_BODIES = {"JobID": "job", "DeploymentID": "deployment", "NodeID": "node"}


class Agent(NamedTuple):
    """session: has full permissions."""

    address: str
    session: requests.Session

    def list(self, path: str) -> Any:
        return self.session.get(f"{self.address}/v1/{path}", timeout=RESPONSE_TIMEOUT_S).json()


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Agent]:
    """A dev agent with a running job and sample objects of every other kind."""
    http, rpc, serf = free_ports(3)
    config = {
        "ports": {"http": http, "rpc": rpc, "serf": serf},
        "client": {"options": {"driver.allowlist": "mock_driver"}},
        "acl": {"enabled": True},
        "server": {"oidc_issuer": "https://nomad.example.org"},
    }
    directory = tmp_path_factory.mktemp("agent")
    with running(directory, config, is_healthy) as address, requests.Session() as session:
        root = session.put(f"{address}/v1/acl/bootstrap", timeout=RESPONSE_TIMEOUT_S).json()
        session.headers["X-Nomad-Token"] = root["SecretID"]
        for path, body in CREATED.items():
            response = session.put(f"{address}/v1/{path}", json=body, timeout=RESPONSE_TIMEOUT_S)
            assert response.ok, response.text
        # Each query blocks until it has a result.
        for path in ("allocations", "deployments"):
            session.get(f"{address}/v1/{path}?index=1&wait=20s", timeout=30)
        # A node that registers before the first root key exists gets its identity on a retry.
        wait(lambda: session.get(f"{address}/v1/client/identity", timeout=30).ok, "an identity")
        yield Agent(address, session)


@pytest.fixture(scope="module")
def names(agent: Agent) -> dict[str, str]:
    """The names of existing objects, by path parameter."""
    by_parameter = {"job": "web", "path": "app", "pool": "spare", "name": "default"}
    for name, path in (
        ("node", "nodes"),
        ("eval", "evaluations"),
        ("deployment", "deployments"),
        ("alloc", "allocations"),
    ):
        by_parameter[name] = agent.list(path)[0]["ID"]
    tokens = {row["Name"]: row["AccessorID"] for row in agent.list("acl/tokens")}
    return {**by_parameter, "accessor": tokens["spare"], "id": finished_run(agent)}


def finished_run(agent: Agent) -> str:
    task = {"Name": "t", "Driver": "mock_driver", "Config": {"run_for": "1ms"}}
    job = {
        "ID": "work",
        "Type": "batch",
        "ParameterizedJob": {},
        "TaskGroups": [{"Name": "g", "Tasks": [task]}],
    }
    agent.session.put(f"{agent.address}/v1/jobs", json={"Job": job}).raise_for_status()
    run = agent.session.put(f"{agent.address}/v1/job/work/runs?wait=1m", json={}).json()
    assert run["State"] == "succeeded"
    return run["ID"]


@pytest.fixture(scope="module")
def schema() -> Any:
    """The document without blocking parameters, and with additional response fields forbidden."""
    document = strict(copy.deepcopy(openapi()))
    del document["security"]
    for operations in document["paths"].values():
        for operation in operations.values():
            operation["parameters"] = [
                parameter
                for parameter in operation["parameters"]
                if parameter.get("$ref", "").rpartition("_")[2] not in NOT_SENT
            ]
    return schemathesis.openapi.from_dict(document)


def requests_to(operation: Any, facts: RouteFacts) -> st.SearchStrategy[Any]:
    """Generate valid requests, and invalid ones where possible."""
    allowed = operation.as_strategy()
    if set(facts.query) <= set(NOT_SENT) and facts.body == "-":
        return allowed
    return allowed | operation.as_strategy(schemathesis.GenerationMode.NEGATIVE)


def fitted(case: Any, names: dict[str, str], choice: int) -> None:
    """Point a request at existing objects, without filters. A job keeps one generated field and is otherwise valid."""
    case.path_parameters = {
        key: names.get(key, value) for key, value in case.path_parameters.items()
    }
    case.query = {key: value for key, value in case.query.items() if key not in NARROWING}
    if not isinstance(case.body, dict):
        return
    body = {
        key: names.get(IN_BODIES.get(key, ""), value)
        for key, value in case.body.items()
        if key not in ("Namespace", "Region")
    }
    if isinstance(body.get("Job"), dict):
        items = sorted(body["Job"].items()) or [("Priority", 50)]
        body["Job"] = dict([items[choice % len(items)]]) | JOB
    if "Name" in body and "name" in case.path_parameters:
        body["Name"] = names["name"]
    case.body = body


def test_existing_objects_match_the_document(
    agent: Agent, schema: Any, names: dict[str, str]
) -> None:
    checked = 0
    for method, facts in OPERATIONS:
        if method != "GET" or facts.reply in ("refused", "missing"):
            continue
        if facts.path.startswith(NEVER_SUCCEEDS):
            continue
        path = {name: names[name] for name in re.findall(r"{(\w+)}", facts.path)}
        if facts.path == "/v1/faults/addresses/{id}":
            path["id"] = names["job"]
        query = {"version": 0} if "version:int!" in facts.query else {}
        if facts.path == "/v1/jobs/logs":
            query["job"] = names["job"]
        if facts.path == "/v1/client/compose-project":
            query["project"] = "shop"
        if facts.path == "/v1/kv/entry":
            query["key"] = "shown"
            write = [{"KV": {"Verb": "set", "Key": "shown", "Value": "MQ=="}}]
            agent.session.put(f"{agent.address}/v1/kv/txn", json=write).raise_for_status()
        case = schema[facts.path][method].Case(path_parameters=path, query=query)
        response = case.call(agent.address, agent.session, timeout=RESPONSE_TIMEOUT_S)
        assert response.status_code in (200, 204), f"{facts.path}: {response.content!r}"
        case.validate_response(response, checks=CHECKS)
        checked += 1
    assert checked > 70


@pytest.mark.rotating(8)
@pytest.mark.parametrize(
    ("method", "facts"), OPERATIONS, ids=lambda value: getattr(value, "path", value)
)
def test_responses_match_the_document(
    method: str, facts: RouteFacts, agent: Agent, schema: Any, names: dict[str, str]
) -> None:
    @settings(
        max_examples=EXAMPLES,
        database=None,
        suppress_health_check=list(HealthCheck),
        phases=[Phase.generate],
    )
    @given(requests_to(schema[facts.path][method], facts), st.integers(0, 99))
    def check_case(case: Any, choice: int) -> None:
        if choice % 4:
            fitted(case, names, choice)
        response = case.call(agent.address, agent.session, timeout=RESPONSE_TIMEOUT_S)
        text = response.content[:300]
        assert not text.startswith(b"internal error"), f"{case.as_curl_command()}\n{text!r}"
        case.validate_response(response, checks=CHECKS)

    check_case()
