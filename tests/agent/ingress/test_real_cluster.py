"""A job with one `ingress` block on real agents, with HAProxy, pebble and h2load."""

import concurrent.futures
import contextlib
import re
import socket
import subprocess
import sys
import threading

import pytest
import requests
from cryptography import x509

from nomadpy.demo.client import until
from nomadpy.demo.cluster import free_ports, is_free
from tests.support.real_cluster import SECOND, group, job, real_cluster, shell
from tests.support.server.pebble import pebble

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

HOST = "shop.example.org"
APP = """
import os
from aiohttp import web
async def handle(request):
    await request.read()
    return web.Response(text=os.environ["VERSION"])
app = web.Application()
app.router.add_route("*", "/", handle)
web.run_app(app, port=int(os.environ["NOMAD_PORT_http"]), access_log=None)
"""
CHECK = {"Type": "http", "Path": "/", "Interval": SECOND, "Timeout": SECOND}


def shop(version, count=1):
    task = shell("", Env={"VERSION": str(version)}, Resources={"CPU": 100, "MemoryMB": 128})
    task["Config"] = {"command": sys.executable, "args": ["-c", APP]}
    service = {"Name": "shop", "PortLabel": "http", "Checks": [CHECK]}
    return job(
        "shop",
        group(
            task,
            count=count,
            Networks=[{"DynamicPorts": [{"Label": "http"}]}],
            Services=[service | {"Ingress": {"HostNames": [HOST]}}],
            Update={"MinHealthyTime": SECOND // 2, "HealthCheck": "checks", "MaxParallel": 1},
        ),
    )


class Site:
    """A cluster that orders certificates from pebble."""

    def __init__(self, cluster, ca, port):
        self.cluster, self._context, self.port = cluster, ca.trusting_context(), port

    def get(self):
        """Return the response's body and the certificate's serial number, or None unless a browser would show the page."""
        with (
            contextlib.suppress(OSError),
            socket.create_connection(("127.0.0.1", self.port), 10) as plain,
            self._context.wrap_socket(plain, server_hostname=HOST) as tls,
        ):
            serial = x509.load_der_x509_certificate(tls.getpeercert(True)).serial_number
            tls.sendall(f"GET / HTTP/1.0\r\nHost: {HOST}\r\n\r\n".encode())
            head, _, body = tls.makefile().read().partition("\n\n")
            return (body, serial) if " 200 " in head else None

    def deploy(self, job_spec):
        api = self.cluster.any_api
        api.put("/v1/jobs", {"Job": job_spec})
        until(lambda: api.get("/v1/job/shop")["Stable"], seconds=120, what="the deployment")


@contextlib.contextmanager
def running_site(lifetime_s):
    http, https = free_ports(2)
    options = f'"ingress.http_port" = "{http}"\n"proxy.web_port" = "{https}"'
    with pebble(http, lifetime_s=lifetime_s) as ca:
        acme = f'directory = "{ca.directory}"\nca_file = "{ca.ca_file}"\naccept_terms = true'
        with real_cluster(
            servers=1,
            clients=1,
            server_extra=f"server {{\nacme {{\n{acme}\n}}\n}}\n",
            client_extra=f"client {{\noptions {{\n{options}\n}}\n}}\n",
        ) as cluster:
            yield Site(cluster, ca, https)


def test_a_job_gets_a_certificate_renews_it_and_is_served_without_agents():
    with running_site(lifetime_s=30) as site:
        cluster = site.cluster
        site.deploy(shop(1))
        _, first = until(site.get, seconds=60, what="a trusted certificate")
        routes = cluster.command(cluster.servers[0], "ingress", "routes", "shop")
        assert re.search(rf"{HOST}/ +shop +default +ingress +1 +ready", routes)

        def renewed():
            page = site.get()
            assert page is not None
            return page[1] != first

        until(renewed, seconds=60, what="a renewed certificate")
        (client,) = cluster.clients
        client.kill()
        cluster.servers[0].kill()
        assert site.get()[0] == "1"
        cluster.start()
        cluster.wait_leader(seconds=60)
        site.deploy(shop(2))
        until(lambda: (site.get() or " ")[0] == "2", seconds=60, what="the new version")
        assert client.log_text().count("HAProxy started") == 1


def test_tags_route_a_job_unless_their_protection_is_missing():
    http, https = free_ports(2)
    options = f'"ingress.http_port" = "{http}"\n"proxy.web_port" = "{https}"'
    with real_cluster(
        servers=1,
        clients=1,
        server_extra='server {\ningress_tags = ["traefik", "fabio"]\n}\n',
        client_extra=f"client {{\noptions {{\n{options}\n}}\n}}\n",
    ) as cluster:

        def responds(host, path, status):
            with contextlib.suppress(requests.ConnectionError):
                url = f"http://127.0.0.1:{http}{path}"
                return requests.get(url, headers={"Host": host}, timeout=10).status_code == status

        def run(*tags):
            job_spec = shop(1)
            service = job_spec["TaskGroups"][0]["Services"][0]
            service |= {"Ingress": None, "Tags": list(tags)}
            cluster.run(job_spec)

        tags = ["traefik.enable=true", f"traefik.http.routers.shop.rule=Host(`{HOST}`)"]
        run(*tags, "urlprefix-/shop strip=/shop")
        until(lambda: responds(HOST, "/", 200), seconds=60, what="the Traefik route")
        assert responds("any.test", "/shop", 200)
        assert responds("any.test", "/", 404)

        run(*tags, "traefik.http.routers.shop.middlewares=auth@file")
        until(lambda: responds(HOST, "/", 503), seconds=30, what="the route to fail closed")
        assert "auth" in cluster.command(cluster.servers[0], "ingress", "routes")

        run(*tags, "traefik.http.routers.shop.entrypoints=internal")
        until(lambda: is_free(http), seconds=30, what="the last route to be removed")
        routes = cluster.command(cluster.servers[0], "ingress", "routes")
        assert 'shop: the entry point "internal" is not' in routes


@pytest.mark.long
def test_twenty_rolling_updates_under_http2_load_lose_no_request(tmp_path):
    (tmp_path / "body").write_text("HAProxy does not repeat a POST request.")
    with running_site(lifetime_s=3600) as site:
        site.deploy(shop(0, count=2))
        until(site.get, seconds=60, what="a trusted certificate")
        stop, reports = threading.Event(), []

        def load():
            command = [
                "h2load",
                "--npn-list=h2",
                "-n4000",
                "-c8",
                "-m4",
                "--rps=50",
                f"-d{tmp_path}/body",
            ]
            command += [f"--connect-to=127.0.0.1:{site.port}", f"https://{HOST}/"]
            while not stop.is_set():
                reports.append(subprocess.check_output(command, text=True, timeout=120))

        with concurrent.futures.ThreadPoolExecutor() as pool:
            loading = pool.submit(load)
            try:
                for version in range(1, 21):
                    site.deploy(shop(version, count=2))
                    assert site.get()[0] == str(version)
            finally:
                stop.set()
            loading.result()
    for report in reports:
        assert "Application protocol: h2" in report
        assert "4000 succeeded, 0 failed, 0 errored, 0 timeout" in report
        assert "4000 2xx" in report
    print(f"{4000 * len(reports)} requests")
