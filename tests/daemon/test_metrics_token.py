"""`telemetry { require_token = true }` on a real agent."""

import urllib.error
import urllib.request

import pytest

from nomadpy.demo.client import ApiClient, until
from tests.support.agent_process import AgentProcess

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

CONFIG = "acl { enabled = true }\ntelemetry { require_token = true }\n"


def status(agent, path, headers):
    request = urllib.request.Request(f"http://127.0.0.1:{agent.http}{path}", headers=headers)
    try:
        with urllib.request.urlopen(request, timeout=10) as reply:
            return reply.status
    except urllib.error.HTTPError as error:
        with error:
            return error.code


def test_metrics_require_agent_read_in_every_format(tmp_path):
    with AgentProcess(tmp_path, CONFIG, "-dev") as agent:
        until(lambda: agent.get("/v1/status/leader"), seconds=30, what="a leader")
        root = agent.put("/v1/acl/bootstrap", {})["SecretID"]
        api = ApiClient(f"127.0.0.1:{agent.http}", token=root)

        def token(name, rules):
            api.put(f"/v1/acl/policy/{name}", {"Name": name, "Rules": rules})
            return api.put("/v1/acl/token", {"Type": "client", "Policies": [name]})["SecretID"]

        tenant = token("tenant", 'namespace "*" { policy = "write" }')
        scraper = token("scraper", 'agent { policy = "read" }')
        for path in ("/v1/metrics", "/v1/metrics?format=prometheus"):
            assert status(agent, path, {}) == 403
            assert status(agent, path, {"X-Nomad-Token": tenant}) == 403
            assert status(agent, path, {"X-Nomad-Token": root}) == 200
            # The header that Prometheus sends.
            assert status(agent, path, {"Authorization": f"Bearer {scraper}"}) == 200
