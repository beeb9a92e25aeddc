"""A task that exits at once on its stop signal still finishes the requests that a real ingress and proxy have sent it."""

import http.client
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from nomadpy.demo.cluster import free_ports
from tests.support.real_cluster import SECOND, group, job, real_cluster, shell
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.needs_root]

SERVER = """
import http.server, os, pathlib, time
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        marker = pathlib.Path(os.environ["MARKERS"] + self.path)
        marker.touch()
        while marker.exists() and self.path != "/ready":
            time.sleep(0.05)
        self.send_response(200)
        self.end_headers()
http.server.ThreadingHTTPServer(("", int(os.environ["NOMAD_PORT_http"])), Handler).serve_forever()
"""


def post(port, path):
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=120)
    try:
        connection.request("POST", path, headers={"Host": "a.example.org"})
        return connection.getresponse().status
    finally:
        connection.close()


def test_a_stopped_task_gets_its_signal_after_its_last_request(tmp_path):
    plain, tls, published = free_ports(3)
    options = f'"proxy.web_port" = "{tls}"\n"ingress.http_port" = "{plain}"'
    service = {"PortLabel": "http", "Provider": "nomad"}
    services = [
        {**service, "Name": "web", "Ingress": {"HostNames": ["a.example.org"], "Redirect": False}},
        {**service, "Name": "port", "Proxy": {"Port": published, "Publish": True}},
    ]
    task = shell(
        f'exec {sys.executable} -c "$CODE"',
        Env={"CODE": SERVER, "MARKERS": str(tmp_path)},
        KillSignal="SIGTERM",
        KillTimeout=30 * SECOND,
    )
    networks = [{"DynamicPorts": [{"Label": "http"}]}]
    groups = [
        group(task, name=service["Name"], Networks=networks, Services=[service])
        for service in services
    ]
    extra = f"client {{\noptions {{\n{options}\n}}\n}}\n"
    with (
        ThreadPoolExecutor() as pool,
        real_cluster(servers=1, clients=1, client_extra=extra) as cluster,
    ):

        def events():
            allocs = cluster.any_api.get("/v1/job/site/allocations")
            states = [state for alloc in allocs for state in alloc["TaskStates"].values()]
            return [event["DisplayMessage"] for state in states for event in state["Events"]]

        cluster.run(job("site", *groups), count=2)
        for port in (plain, published):
            wait(lambda port=port: post(port, "/ready") == 200, "the site", ignoring=(OSError,))
        replies = [pool.submit(post, port, f"/{port}") for port in (plain, published)]
        markers = [tmp_path / str(port) for port in (plain, published)]
        wait(lambda: all(marker.exists() for marker in markers), "both requests")
        cluster.command(cluster.servers[0], "job", "stop", "-detach", "site")
        waiting = "Waiting up to 30s for 1 request to finish"
        wait(lambda: events().count(waiting) == 2, "both tasks to wait", 30)
        for marker, reply in zip(markers, replies, strict=True):
            marker.unlink()
            assert reply.result() == 200
        cluster.wait_allocs("site", "complete", 2)
        assert not [text for text in events() if "did not finish" in text]
