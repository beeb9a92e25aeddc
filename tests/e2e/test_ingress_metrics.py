"""Requests through a real HAProxy reach usage history, the autoscaler and a deployment's verdict."""

import http.client
import sys

import pytest

from nomadpy.demo.client import until
from nomadpy.demo.cluster import free_ports
from tests.support.real_cluster import SECOND, group, job, real_cluster, shell

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

SERVER = """
import http.server, os, time
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        time.sleep(0.05)
        self.send_response(int(os.environ["STATUS"]) if self.path == "/" else 404)
        self.end_headers()
http.server.ThreadingHTTPServer(("", int(os.environ["NOMAD_PORT_http"])), Handler).serve_forever()
"""


def site(status, **update):
    ingress = {"HostNames": ["a.example.org"], "Redirect": False, "CanaryMaxErrorPercent": 10}
    check = {"Type": "tcp", "Interval": SECOND, "Timeout": SECOND}
    service = {"Name": "web", "PortLabel": "http", "Ingress": ingress, "Checks": [check]}
    latency = {
        "source": "proxy",
        "query": "avg_latency",
        "strategy": [{"target-value": [{"target": 100}]}],
    }
    policy = {"evaluation_interval": "2s", "check": [{"latency": [latency]}]}
    task = shell(f'exec {sys.executable} -c "$CODE"', Env={"CODE": SERVER, "STATUS": str(status)})
    return job(
        "site",
        group(
            task,
            Networks=[{"DynamicPorts": [{"Label": "http"}]}],
            Services=[{**service, "Provider": "nomad"}],
            Update={"Canary": 1, "AutoRevert": True, "MinHealthyTime": SECOND // 2, **update},
            Scaling={"Min": 1, "Max": 1, "Enabled": True, "Policy": policy},
        ),
    )


def status_of(port, path):
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=20)
    try:
        connection.request("GET", path, headers={"Host": "a.example.org"})
        return connection.getresponse().status
    except ConnectionRefusedError:
        return None
    finally:
        connection.close()


def test_a_failing_canary_is_rolled_back_and_its_requests_are_in_the_history():
    plain, tls = free_ports(2)
    options = f'"proxy.web_port" = "{tls}"\n"ingress.http_port" = "{plain}"'
    statuses = []

    def request():
        if status := status_of(plain, "/"):
            statuses.append(status)
        return status

    extra = f"client {{\noptions {{\n{options}\n}}\n}}\n"
    with real_cluster(servers=1, clients=1, client_extra=extra) as cluster:
        api = cluster.any_api

        def deployment(version):
            return next(
                d for d in api.get("/v1/job/site/deployments") if d["JobVersion"] == version
            )

        def measured_latency():
            request()
            (policy,) = api.get("/v1/scaling/policies")
            evaluation = api.get(f"/v1/scaling/policy/{policy['ID']}").get("LastEvaluation")
            return evaluation and evaluation["Checks"] and evaluation["Checks"][0]["Value"]

        def history():
            rows = api.get("/v1/usage?by=service")["Series"]
            totals = {
                name: sum(values) for series in rows for name, values in series["Metrics"].items()
            }
            return totals.get("IngressErrors", 0) >= statuses.count(500) and totals

        def failed_requests():
            # The list leaves out the last quarter of a second, whose lines may not be logged yet.
            rows = api.get("/v1/ingress/requests?status=5xx&limit=1000")["Requests"]
            return len(rows) >= statuses.count(500) and rows

        cluster.run(site(200))
        until(lambda: deployment(0)["Status"] == "successful", seconds=60, what="version 0")
        assert until(measured_latency, seconds=60, what="a latency") >= 45
        cluster.run(site(500), count=2)
        until(
            lambda: request() and deployment(1)["Status"] == "failed", seconds=60, what="a verdict"
        )
        description = deployment(1)["StatusDescription"]
        assert description.startswith("Failed due to canary errors: ")
        assert description.endswith('"web" failed (limit: 10%) - rolling back to job version 0')
        cluster.wait_allocs("site", "running", 1)
        assert request() == 200
        totals = until(history, seconds=90, what="the usage history")
        assert totals["IngressErrors"] == statuses.count(500) >= 20
        assert totals["IngressLatencyMS"] / totals["IngressRequests"] >= 45
        figures = api.get("/v1/ingress/traffic?job=site")
        assert figures["Total"]["Errors"] == statuses.count(500)
        assert figures["Total"]["P50MS"] >= 45
        failed = until(failed_requests, seconds=30, what="the list of failed requests")
        assert len(failed) == statuses.count(500)
        assert "Error Rate" in cluster.command(cluster.servers[0], "service", "usage", "web")


@pytest.mark.long
def test_a_version_that_turns_pages_into_400_is_in_the_report_and_raises_the_alert():
    plain, tls = free_ports(2)
    options = f'"proxy.web_port" = "{tls}"\n"ingress.http_port" = "{plain}"'

    extra = f"client {{\noptions {{\n{options}\n}}\n}}\n"
    with real_cluster(servers=1, clients=1, client_extra=extra) as cluster:
        api = cluster.any_api

        def alert():
            status_of(plain, "/")
            status_of(plain, "/wp-admin")
            return next((a for a in api.get("/v1/alerts") if a["Kind"] == "ingress-errors"), None)

        cluster.run(site(200, AutoPromote=True))
        until(lambda: status_of(plain, "/") == 200, seconds=60, what="version 0")
        assert {status_of(plain, "/") for _ in range(20)} == {200}
        cluster.run(site(400, AutoPromote=True), count=2)
        cause = until(alert, seconds=180, what="the alert")["Cause"]
        assert "fail with a 4xx status on pages that used to work" in cause
        assert "began after job version 1" in cause

        (web,) = api.get("/v1/ingress/traffic?job=site")["Services"]
        broken = {path["Path"]: path["Broken"] for path in web["FailingPaths"] if path["Broken"]}
        assert broken == {"/": web["Broken"]}
        assert api.get("/v1/job/site/health")["ReasonCode"] == "failing-requests"
        report = cluster.command(cluster.servers[0], "ingress", "traffic")
        print(report)
        assert "got a 4xx status from pages that used to work" in report
