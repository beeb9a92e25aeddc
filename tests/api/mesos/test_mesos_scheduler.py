"""Mesos frameworks on real agents. Messages follow Mesos' scheduler.proto and its Scheduler HTTP API guide."""

import base64
import contextlib
import http.client
import json
import subprocess
from pathlib import Path

import pytest

from nomadpy.demo.client import until
from nomadpy.demo.cluster import LocalCluster, free_ports
from nomadpy.demo.leftovers import end_processes_of, remove_folder
from tests.support.partners import partner

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

ACL = "acl {\n  enabled = true\n}\n"
FINAL = ("TASK_FINISHED", "TASK_FAILED", "TASK_KILLED", "TASK_LOST", "TASK_ERROR")


@contextlib.contextmanager
def running_cluster(directory, servers):
    options = {"server_extra": ACL, "client_extra": ACL, "plain_http": free_ports(1)[0]}
    with LocalCluster(directory, servers=servers, clients=1, forked=True, **options) as cluster:
        cluster.prepare()
        cluster.start()
        api = cluster.api(cluster.wait_leader(seconds=60))
        bootstrap = until(lambda: api.put("/v1/acl/bootstrap"), seconds=60, what="a token")
        cluster.token = bootstrap["SecretID"]
        cluster.wait_nodes(1, seconds=60)
        yield cluster
    end_processes_of(directory)
    remove_folder(directory)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with running_cluster(tmp_path_factory.mktemp("mesos"), servers=1) as cluster:
        yield cluster


class Framework:
    def __init__(self, cluster, secret=None):
        self.address = cluster.clients[0].http
        credentials = f"default:{cluster.token if secret is None else secret}".encode()
        self.headers = {
            "Content-Type": "application/json",
            "Authorization": f"Basic {base64.b64encode(credentials).decode()}",
        }
        self.connections = []

    def post(self, body, **headers):
        self.connections.append(http.client.HTTPConnection(self.address, timeout=60))
        data = body if isinstance(body, bytes) else json.dumps(body)
        self.connections[-1].request("POST", "/api/v1/scheduler", data, self.headers | headers)
        return self.connections[-1].getresponse()

    def subscribe(self, **info):
        info = {"user": "nobody", "name": "Test framework", "failover_timeout": 60, **info}
        self.stream = self.post({"type": "SUBSCRIBE", "subscribe": {"framework_info": info}})
        if self.stream.status != 200:
            return self.stream.status
        self.headers["Mesos-Stream-Id"] = self.stream.headers["Mesos-Stream-Id"]
        first = self.event()
        self.id = first.get("subscribed", {}).get("framework_id")
        return first

    def event(self):
        length = self.stream.readline()
        return json.loads(self.stream.read(int(length))) if length else None

    def call(self, kind, **body):
        response = self.post({"type": kind, "framework_id": self.id, kind.lower(): body})
        assert response.status == 202, response.read()

    def offer(self):
        while (event := self.event())["type"] != "OFFERS":
            pass
        return event["offers"]["offers"][0]

    def launch(self, offer, *tasks):
        operation = {"type": "LAUNCH", "launch": {"task_infos": list(tasks)}}
        self.call("ACCEPT", offer_ids=[offer["id"]], operations=[operation])

    def updates(self, count, states=FINAL):
        statuses = {}
        while len(statuses) < count:
            if status := self.event().get("update", {}).get("status"):
                if "uuid" in status:
                    self.call("ACKNOWLEDGE", **{k: status[k] for k in ("task_id", "uuid")})
                if status["state"] in states:
                    statuses[status["task_id"]["value"]] = status
        return statuses

    def close(self):
        for connection in self.connections:
            connection.close()


@pytest.fixture
def framework(cluster):
    with contextlib.closing(Framework(cluster)) as framework:
        yield framework
    api = cluster.api(cluster.clients[0])
    for registered in api.get("/v1/frameworks"):
        api.delete(f"/v1/framework/{registered['ID']}")


def task(name, command, *resources, **kwargs):
    amounts = [("cpus", 0.05), ("mem", 32)]
    scalars = [{"name": n, "type": "SCALAR", "scalar": {"value": v}} for n, v in amounts]
    return {
        "name": name,
        "task_id": {"value": name},
        "command": {"value": command} if isinstance(command, str) else command,
        "resources": [*scalars, *resources],
        **kwargs,
    }


def test_command_tasks_run_and_unsupported_ones_fail_by_name(cluster, framework):
    assert framework.subscribe()["type"] == "SUBSCRIBED"
    offer = framework.offer()
    resources = {resource["name"]: resource for resource in offer["resources"]}
    assert resources["cpus"]["scalar"]["value"] > 0
    port = resources["ports"]["ranges"]["range"][0]["begin"]
    ports = {"name": "ports", "type": "RANGES", "ranges": {"range": [{"begin": port, "end": port}]}}
    variables = {"variables": [{"name": "A", "value": "${NOMAD_ALLOC_ID}"}]}
    check = '[ "${A}${B:-b}" = "$(echo \\$){NOMAD_ALLOC_ID}b" ] && [ "$PWD" = "$MESOS_SANDBOX" ]'
    marathon_id = f"group_app.instance-{'0' * 36}._app.1:x y"
    framework.launch(
        offer,
        task(marathon_id, {"value": check, "environment": variables}, ports),
        task("argv", {"shell": False, "value": "/bin/sh", "arguments": ["sh", "-c", "exit 7"]}),
        task("checked", "true", health_check={"type": "TCP"}),
    )
    finished = framework.updates(3)
    assert {name: status["state"] for name, status in finished.items()} == {
        marathon_id: "TASK_FINISHED",
        "argv": "TASK_FAILED",
        "checked": "TASK_ERROR",
    }
    assert "Exit Code: 7" in finished["argv"]["message"]
    assert "health_check" in finished["checked"]["message"]
    api = cluster.api(cluster.clients[0])
    assert api.get(f"/v1/framework/{framework.id['value']}")["Tasks"] == 0


def test_a_framework_fails_over_reconciles_kills_and_tears_down(framework):
    framework.subscribe()
    stale = framework.offer()
    framework.launch(stale, task("long", "exec sleep 300"))
    framework.updates(1, ["TASK_RUNNING"])
    framework.close()
    framework.subscribe(id=framework.id)
    framework.launch(stale, task("late", "true"))
    assert framework.updates(1)["late"]["reason"] == "REASON_INVALID_OFFERS"
    framework.call("RECONCILE", tasks=[{"task_id": {"value": n}} for n in ("long", "never")])
    states = framework.updates(2, ["TASK_RUNNING", "TASK_LOST"])
    assert (states["long"]["state"], states["never"]["state"]) == ("TASK_RUNNING", "TASK_LOST")
    framework.call("KILL", task_id={"value": "long"})
    assert framework.updates(1, [*FINAL, "TASK_KILLING"])["long"]["state"] == "TASK_KILLED"
    framework.call("TEARDOWN")
    assert "ERROR" not in [event["type"] for event in iter(framework.event, None)]
    assert framework.subscribe(id=framework.id)["error"] == {
        "message": "Framework has been removed"
    }


def test_calls_need_a_token_the_stream_id_and_json(cluster, framework):
    with contextlib.closing(Framework(cluster, secret="")) as anonymous:
        assert anonymous.subscribe() == 403
        framework.subscribe()
        revive = {"type": "REVIVE", "framework_id": framework.id}
        stream_id = {"Mesos-Stream-Id": framework.headers["Mesos-Stream-Id"]}
        assert anonymous.post(revive, **stream_id).status == 403
    assert framework.post(revive, **{"Mesos-Stream-Id": "other"}).status == 403
    assert framework.post(revive, **{"Content-Type": "application/x-protobuf"}).status == 415
    assert framework.post({**revive, "type": "MESSAGE"}).status == 400
    for malformed in (b"", b"[]", b'{"type": "\xff"}', b'{"type": "KILL", "kill": {}}'):
        assert framework.post(malformed).status == 400
    assert framework.post(revive).status == 202


@pytest.mark.long
def test_pymesos_runs_tasks_and_survives_a_leader_change(tmp_path):
    # Its HTTP parser does not compile on newer versions.
    python = partner("python3.10", "python=3.10", from_path=False)
    subprocess.run([python, "-m", "pip", "install", "-q", "pymesos==0.3.15"], check=True)
    script, output = Path(__file__).with_name("pymesos_scheduler.py"), tmp_path / "output"

    def printed(word):
        lines = [json.loads(line) for line in output.read_text().splitlines()]
        return {line[-1] for line in lines if line[0] == word}

    with running_cluster(tmp_path / "cluster", servers=3) as cluster, output.open("w") as out:
        api = cluster.api(cluster.clients[0])
        line = [python, script, cluster.clients[0].http, cluster.token]
        with subprocess.Popen(line, stdout=out) as scheduler:
            try:
                until(lambda: len(printed("TASK_RUNNING")) == 2, seconds=60, what="two tasks")
                cluster.wait_leader().kill()
                until(lambda: printed("reregistered"), seconds=90, what="a new subscription")
                (name,), victim = printed("registered"), min(printed("TASK_RUNNING"))
                api.put(f"/v1/framework/{name}/kill", {"TaskID": victim})
                until(lambda: len(printed("TASK_RUNNING")) == 3, seconds=60, what="a replacement")
                assert (printed("TASK_KILLED"), printed("TASK_LOST")) == ({victim}, set())
                assert scheduler.poll() is None
            finally:
                scheduler.kill()
