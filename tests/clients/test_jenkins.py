"""On-demand build agents: replays the Jenkins Nomad plugin's requests, with the policy and template from
docs/how-to/data-tools.md.

Methods, parameters, headers and response fields follow the plugin's NomadApi and NomadCloud classes.
"""

import json
import queue
import sys
import threading
import time
import uuid
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import pytest
import requests

from nomadpy.demo.client import ApiClient, until
from tests.support.docs.doc_blocks import ROOT, blocks_of
from tests.support.real_cluster import SECOND, TERMINAL, Json

pytestmark = pytest.mark.real_time

POLICY, TEMPLATE = (
    block.text
    for block in blocks_of(ROOT / "docs/how-to/data-tools.md")
    if block.heading == "Jenkins"
)
AGENT = """
import os, signal, subprocess, urllib.request
url = "{JENKINS_URL}/{JENKINS_AGENT_NAME}/{JENKINS_SECRET}".format(**os.environ)
ask = urllib.request.build_opener(urllib.request.ProxyHandler({})).open
ask(url, subprocess.check_output(ask(url).read(), shell=True))
signal.pause()
"""


class Controller(ThreadingHTTPServer):
    """A build queue. An agent that presents its secret gets a build and posts its output."""

    def __init__(self, address: str, token: str) -> None:
        super().__init__(("127.0.0.1", 0), AgentRequests)
        self.address = address
        self.headers = {"X-Nomad-Token": token, "Content-Type": "application/json; charset=utf-8"}
        self.builds: queue.Queue[str] = queue.Queue()
        self.results: queue.Queue[tuple[str, str]] = queue.Queue()
        self.secrets: dict[str, str] = {}
        self.url = f"http://127.0.0.1:{self.server_port}"
        command = f'command = "{sys.executable}"\nargs = {json.dumps(["-c", AGENT])}'
        self.template = (
            TEMPLATE.replace('"docker"', '"raw_exec"')
            .replace('image = "jenkins/inbound-agent"', command)
            .replace("https://jenkins.example.com", self.url)
            .replace("= 500", "= 50")
            .replace("= 1024", "= 64")
        )

    def request(self, method: str, path: str, body: str | None = None, **query: str) -> Any:
        url = f"http://{self.address}{path}"
        response = requests.request(
            method, url, data=body, params=query, headers=self.headers, timeout=30
        )
        assert response.ok, response.text
        return response.json()

    def job(self, name: str, secret: str) -> str:
        """HCL is parsed with the placeholders in it, and Gson drops the nulls of the answer."""
        text = self.template
        if not text.startswith("{"):
            parsed = self.request("POST", "/v1/jobs/parse", json.dumps({"JobHCL": text}))
            text = json.dumps({"Job": json.loads(json.dumps(parsed), object_hook=without_nulls)})
        return text.replace("%WORKER_NAME%", name).replace("%WORKER_SECRET%", secret)

    def has_capacity(self) -> bool:
        name = str(uuid.uuid4())
        return (
            self.request("POST", f"/v1/job/{name}/plan", self.job(name, ""))["FailedTGAllocs"]
            is None
        )

    def provision(self, build: str) -> str:
        assert self.has_capacity()
        self.builds.put(build)
        name = f"jenkins-{uuid.uuid4().hex[:14]}"
        self.secrets[name] = uuid.uuid4().hex
        self.request("PUT", "/v1/jobs", self.job(name, self.secrets[name]))
        return name

    def stop(self, name: str, namespace: str = "builds", region: str = "") -> None:
        """A template without a region gives an empty parameter."""
        scope = {} if region == "global" else {"region": region}
        self.request("DELETE", f"/v1/job/{name}", namespace=namespace, **scope)

    def prune(self, older_than_s: int) -> list[str]:
        pruned = []
        for row in self.request("GET", "/v1/jobs", namespace="*", prefix="jenkins"):
            if row["Status"] == "running" and row["Name"] not in self.secrets:
                namespace = row["JobSummary"]["Namespace"]
                job = self.request(
                    "GET", f"/v1/job/{row['JobSummary']['JobID']}", namespace=namespace
                )
                if job["SubmitTime"] + older_than_s * SECOND < time.time_ns():
                    self.stop(row["ID"], namespace, job["Region"])
                    pruned.append(row["ID"])
        return pruned


class AgentRequests(BaseHTTPRequestHandler):
    server: Controller

    def do_GET(self) -> None:
        self.admit()
        self.wfile.write(self.server.builds.get_nowait().encode())

    def do_POST(self) -> None:
        output = self.rfile.read(int(self.headers["Content-Length"])).decode()
        self.server.results.put((self.admit(), output))

    def admit(self) -> str:
        _, name, secret = self.path.split("/")
        assert self.server.secrets[name] == secret
        self.send_response_only(200)
        self.end_headers()
        return name


def without_nulls(fields: Json) -> Json:
    return {name: value for name, value in fields.items() if value is not None}


@pytest.fixture
def jenkins(guarded_agent: ApiClient) -> Iterator[Controller]:
    api = guarded_agent
    api.put("/v1/namespace/builds", {"Name": "builds"})
    api.put("/v1/acl/policy/jenkins", {"Name": "jenkins", "Rules": POLICY})
    token = api.put("/v1/acl/token", {"Type": "client", "Policies": ["jenkins"]})
    with Controller(api.address, token["SecretID"]) as controller:
        threading.Thread(target=controller.serve_forever, args=(0.05,), daemon=True).start()
        yield controller
        controller.shutdown()
    api.delete(f"/v1/acl/token/{token['AccessorID']}")
    api.delete("/v1/acl/policy/jenkins")
    api.delete("/v1/namespace/builds")


def wait_until_all_are_collected(api: ApiClient) -> None:
    def collected() -> bool:
        allocs = api.get("/v1/allocations", namespace="builds")
        if all(alloc["ClientStatus"] in TERMINAL for alloc in allocs):
            api.put("/v1/system/gc")
        return not (allocs or api.get("/v1/jobs", namespace="builds"))

    until(collected, seconds=60, what="the end of all agents")


def test_each_queued_build_gets_an_agent_that_is_then_removed(
    jenkins: Controller, guarded_agent: ApiClient
) -> None:
    assert jenkins.request("GET", "/v1/agent/self")
    names = [jenkins.provision(f"expr {number} + 10") for number in range(3)]
    results = dict(jenkins.results.get(timeout=60) for _ in names)
    assert sorted(results[name] for name in names) == ["10\n", "11\n", "12\n"]
    for name in names:
        jenkins.stop(name)
    wait_until_all_are_collected(guarded_agent)


def test_only_orphaned_agents_are_pruned_even_with_an_unnamed_json_template(
    jenkins: Controller, guarded_agent: ApiClient
) -> None:
    job = json.loads(jenkins.job("%WORKER_NAME%", "%WORKER_SECRET%"))["Job"]
    del job["Name"]
    jenkins.template = json.dumps({"Job": {**job, "Region": "global"}})
    known, forgotten = jenkins.provision("echo a"), jenkins.provision("echo b")
    assert {jenkins.results.get(timeout=60)[0] for _ in range(2)} == {known, forgotten}
    del jenkins.secrets[forgotten]
    assert jenkins.prune(older_than_s=600) == []
    assert until(lambda: jenkins.prune(0), seconds=30, what="a pruned agent") == [forgotten]
    jenkins.stop(known)
    wait_until_all_are_collected(guarded_agent)


def test_a_plan_reports_a_full_cluster_and_an_invalid_template(
    jenkins: Controller,
) -> None:
    jenkins.template = jenkins.template.replace("= 64", "= 64000000")
    assert not jenkins.has_capacity()
    jenkins.template = jenkins.template.replace('"fail"', '"flail"')
    with pytest.raises(AssertionError, match="flail"):
        jenkins.has_capacity()
