"""Names in place of IDs, and advice that is true and safe. tests/e2e/test_typical_mistakes.py follows it on a real agent."""

import json

import pytest

from nomadpy.api_client.client import Client, Settings
from nomadpy.cli.progress.follow import Follower
from nomadpy.stacks.addresses import job_urls
from tests.support.cli.faking import fake_agent, run, sequence


@pytest.fixture
def agent(monkeypatch):
    with fake_agent({}, monkeypatch) as fake:
        yield fake


@pytest.fixture
def client(agent):
    connection = Client(Settings(agent.address))
    yield connection
    connection.close()


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("node list", "node status"),
        ("job delete web", "job stop"),
        ("var update", "var set"),
        ("revert", "job revert"),
        ("secrets", "var"),
    ],
)
def test_an_unknown_command_gets_a_short_suggestion(agent, capsys, typed, meant):
    status, _, err = run(capsys, *typed.split())
    assert (status, agent.requests) == (127, [])
    assert f"Did you mean `nomadpy {meant}`?" in err
    assert len(err.splitlines()) <= 3


def test_a_node_name_is_rejected_only_if_it_is_another_nodes_prefix(agent, capsys):
    nodes = [{"ID": "aaaaaaaa", "Name": "db1"}, {"ID": "bbbbbbbb", "Name": "worker"}]
    agent.routes |= {"GET /v1/nodes": nodes, "PUT /v1/node/aaaaaaaa/lost": {}}
    assert run(capsys, "node", "lost", "db1")[0] == 0
    assert 'name "wroker". Did you mean "worker"?' in run(capsys, "node", "lost", "wroker")[2]
    nodes[1]["ID"] = "db1bbbbb"
    assert "both a name and an ID prefix" in run(capsys, "node", "lost", "db1")[2]
    assert sum(name.startswith("PUT") for name, _, _ in agent.requests) == 1


def alloc(number, **fields):
    return {
        "ID": f"a{number}", "Name": f"web.app[{number}]", "JobID": "web", "NodeID": "n1", "TaskGroup": "app",
        "ClientStatus": "running", "DesiredStatus": "run", "CreateIndex": 10 + number, "TaskStates": {"main": {}},
    } | fields  # fmt: skip


def test_a_job_name_selects_a_replica_to_read_but_not_to_restart(agent, capsys):
    allocs = [alloc(0), alloc(1), alloc(2, ClientStatus="failed")]
    agent.routes |= {
        "GET /v1/job/web/allocations": allocs,
        "GET /v1/allocation/a1": allocs[1],
        "GET /v1/client/fs/logs/a1": {"Data": "aGkK"},
        "PUT /v1/client/allocation/a1/restart": {},
    }
    assert run(capsys, "logs", "web") == (0, "hi\n", "Using allocation a1 (web.app[1])\n")
    assert "matches multiple" in run(capsys, "alloc", "restart", "web")[2]
    assert run(capsys, "alloc", "restart", "web.app[1]")[0] == 0
    allocs[0]["TaskGroup"] = "db"
    assert "matches multiple" in run(capsys, "logs", "web")[2]
    assert run(capsys, "logs", "-group", "app", "web")[1] == "hi\n"


def test_a_token_is_deleted_by_name_only_if_that_is_unique(agent, capsys):
    tokens = [{"AccessorID": "t1", "Name": "ci"}, {"AccessorID": "t2", "Name": "ci"}]
    agent.routes |= {"GET /v1/acl/tokens": tokens, "DELETE /v1/acl/token/t1": {}}
    assert "t1, t2" in run(capsys, "acl", "token", "delete", "ci")[2]
    tokens.pop()
    assert run(capsys, "acl", "token", "delete", "ci")[0] == 0


def deploy(agent, client, row, *, reverts=False):
    """Follow a deployment that succeeds on the second query."""
    counts = ("HealthyAllocs", "UnhealthyAllocs", "PlacedAllocs", "DesiredTotal", "DesiredCanaries")
    group = dict.fromkeys(counts, 0) | {"AutoRevert": reverts, "Promoted": False}
    common = {"JobID": "web", "Namespace": "default", "CreateIndex": 5, "StatusDescription": ""}
    deployment = common | {"ID": "d1", "Status": "running", "TaskGroups": {"app": group}}
    agent.routes |= {
        "GET /v1/evaluation/e1": common
        | {"Status": "complete", "TriggeredBy": "job-register", "DeploymentID": "d1"},
        "GET /v1/evaluation/e1/allocations": [],
        "GET /v1/deployment/d1": sequence(deployment, deployment | {"Status": "successful"}),
        "GET /v1/deployment/allocations/d1": [row],
        "GET /v1/allocation/a0": row,
    }
    return Follower(client).evaluation("e1", stop_early=True)


@pytest.mark.parametrize(
    ("driver", "nodes", "reverts", "created", "status"),
    [
        ("docker", 3, False, 9, 1),
        ("exec", 1, False, 9, 1),
        ("exec", 3, False, 9, 0),
        ("docker", 1, True, 9, 0),
        ("exec", 1, False, 2, 0),
    ],
)
def test_monitoring_stops_only_if_waiting_cannot_help(
    agent, client, capsys, driver, nodes, reverts, created, status
):
    event = {"Type": "Driver Failure", "DisplayMessage": "executable file not found in $PATH"}
    row = alloc(
        0,
        ClientStatus="failed",
        CreateIndex=created,
        TaskStates={"main": {"State": "dead", "Failed": True, "Events": [event]}},
        Job={"TaskGroups": [{"Name": "app", "Tasks": [{"Name": "main", "Driver": driver}]}]},
        Metrics={"NodesAvailable": {"dc1": nodes}},
    )
    assert deploy(agent, client, row, reverts=reverts) == status
    assert capsys.readouterr().out.count("will not help. Set `command`") == 1


@pytest.mark.parametrize("result", ["success", "failure"])
def test_a_check_event_is_shown_only_while_the_check_fails(agent, client, capsys, result):
    event = {"Type": "Task hook message", "DisplayMessage": 'Check "alive" is failing'}
    agent.routes["GET /v1/client/allocation/a0/checks"] = {"c1": {"Status": result}}
    deploy(agent, client, alloc(0, TaskStates={"main": {"State": "running", "Events": [event]}}))
    assert ("is failing" in capsys.readouterr().out) == (result == "failure")


@pytest.mark.parametrize(
    ("service", "url"),
    [
        ({}, "http://192.0.2.1:25000"),
        ({"Ingress": {"HostNames": ["shop.test"]}}, "https://shop.test/"),
        ({"Tags": ["urlprefix-tag.test/api"]}, "http://tag.test/api"),
    ],
)
def test_a_jobs_urls_are_its_routes_or_else_its_ports(agent, client, service, url):
    resources = {"Shared": {"Ports": [{"HostIP": "192.0.2.1", "Value": 25000}]}}
    route = {"Jobs": ["web"], "Source": "fabio", "Status": "ready", "Prefixes": ["tag.test/api"]}
    agent.routes["GET /v1/allocations"] = [alloc(0, AllocatedResources=resources)]
    agent.routes["GET /v1/ingress/routes"] = [route]
    assert job_urls(client, {"ID": "web", "TaskGroups": [{"Services": [service]}]}, "") == [url]


@pytest.mark.parametrize(
    ("mode", "forwarded", "host"),
    [("bridge", False, "100.64.0.2"), ("host", True, "100.64.0.2"), ("host", False, "10.0.0.2")],
)
def test_a_url_has_the_public_address_if_the_port_is_open_there(
    agent, client, mode, forwarded, host
):
    attributes = {
        "unique.network.ip-address": "10.0.0.2",
        "unique.network.public-address": "100.64.0.2",
    }
    attributes |= {"unique.network.public-forwarded": "true"} if forwarded else {}
    shared = {"Networks": [{"Mode": mode}], "Ports": [{"HostIP": "10.0.0.2", "Value": 8080}]}
    agent.routes["GET /v1/node/n"] = {"Attributes": attributes}
    agent.routes["GET /v1/allocations"] = [
        {"NodeID": "n", "DesiredStatus": "run", "AllocatedResources": {"Shared": shared}}
    ]
    assert job_urls(client, {"ID": "web", "TaskGroups": []}, "") == [f"http://{host}:8080"]


@pytest.mark.parametrize("drivers", [["exec", "raw_exec"], ["raw_exec"]])
def test_the_example_job_uses_a_driver_that_the_cluster_has(agent, capsys, tmp_path, drivers):
    agent.routes["GET /v1/nodes"] = [
        {"Status": "ready", "Drivers": {name: {"Healthy": True} for name in drivers}}
    ]
    run(capsys, "job", "init", str(tmp_path / "j.hcl"))
    job = json.loads(run(capsys, "job", "run", "-output", str(tmp_path / "j.hcl"))[1])["Job"]
    assert job["TaskGroups"][0]["Tasks"][0]["Driver"] == drivers[0]


def test_a_servers_suggestion_keeps_the_users_target(agent, capsys):
    agent.default = (400, "run `nomadpy volume cancel`")
    assert "Add -namespace shop to the" in run(capsys, "job", "status", "-namespace=shop")[2]
    assert "Add" not in run(capsys, "job", "status")[2]


@pytest.mark.parametrize("flag", ["-max-moves", "-max-per-job"])
def test_a_rebalance_limit_of_zero_gets_a_warning(agent, capsys, flag):
    agent.default = {"Moves": [], "Goal": "pack"}
    assert f"{flag}=0 selects the default" in run(capsys, "rebalance", f"{flag}=0")[2]
    assert not run(capsys, "rebalance", f"{flag}=1")[2]


def test_the_suggested_rebalance_is_the_one_that_was_previewed(agent, capsys):
    move = dict.fromkeys(("AllocID", "Name", "FromNode", "ToNode"), "x")
    figures = dict.fromkeys(("NodesUsedBefore", "NodesUsedAfter", "ScoreBefore", "ScoreAfter"), 1)
    agent.default = figures | {"Moves": [move], "Goal": "pack"}
    out = run(capsys, "rebalance", "-job=web", "-namespace=shop", "-max-moves=1", "-goal=pack")[1]
    run(capsys, *out.rpartition("nomadpy")[2].split())
    (_, preview), (_, applied) = agent.requests_to("PUT /v1/rebalance")
    assert applied == preview | {"DryRun": False}


@pytest.mark.parametrize(
    ("subject", "warns"), [("job/web", False), ("job/w*", False), ("job/wbe", True)]
)
def test_a_silence_that_matches_nothing_gets_a_warning(agent, capsys, subject, warns):
    silence = {"ID": "s1", "Subject": subject, "Namespace": "*", "EndTime": 1}
    agent.routes |= {
        "PUT /v1/alerts/silences": silence,
        "GET /v1/alerts": [],
        "GET /v1/jobs": [{"ID": "web"}],
    }
    status, _, err = run(capsys, "alerts", "silence", "add", subject)
    assert (status, bool(err), 'Did you mean "job/web"?' in err) == (0, warns, warns)
