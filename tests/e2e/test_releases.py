"""Real containers under traffic: the cluster undoes bad releases, keeps good ones, and updates etcd one member at a time."""

import contextlib
import http.client
import itertools
import json
import os
import random
import shutil
import socket
import ssl
import subprocess
import sys
import threading
import time

import pytest
from jepsen_style.fixtures.libraries import shared_libraries

from nomadpy.demo.client import until
from tests.support import selection
from tests.support.compose_site import App, compose_site
from tests.support.docker_daemon import IMAGE
from tests.support.network_namespaces import ip
from tests.support.partners import debian_program
from tests.support.scripted_site import scripted_site
from tests.support.server.release_cases import CASES, Case, Visit, check

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

PAGE = """#!/bin/sh
status=200
case "$QUERY_STRING" in flaky|"$BROKEN") status=500;; esac
[ "$BROKEN" = all ] && status=500
printf 'HTTP/1.0 %s X\\r\\n\\r\\n%s' $status $VERSION
"""
NGINX = """daemon off; master_process off; user root; error_log stderr; pid /tmp/pid; events {}
http {
  access_log off; client_body_temp_path /tmp/a; proxy_temp_path /tmp/b; fastcgi_temp_path /tmp/c; uwsgi_temp_path /tmp/d; scgi_temp_path /tmp/e;
  server { listen 80; location / { proxy_pass http://web:8000; } }
}
"""
BASE = {"build": {"context": ".", "network": "none"}, "init": True, "restart": "always"}
NAMED = [Case(*name.split("/")) for name in os.environ.get("NOMADPY_CASES", "").split()]
"""Cases such as 4xx/own-proxy/clean. Without any, each turn has a different sample."""
SAMPLE = NAMED or random.Random(selection.seeds(1)[0]).sample(CASES, 6)


@pytest.fixture(scope="module")
def site():
    with compose_site() as running:
        for visitor in range(20):
            ip("address", "add", f"10.88.0.{100 + visitor}/24", "dev", "lan")
        yield running


def add_program(app, program):
    """Put a program and its libraries into the project's image."""
    files = {path: path for path in shared_libraries(program)} | {f"/bin/{program.name}": program}
    for target, source in files.items():
        app.write(f"root{target}", "")
        shutil.copy(source, app.directory / f"root{target}")
    app.write("root/etc/group", "root:x:0:\n")
    app.write("Dockerfile", f"FROM {IMAGE}\nCOPY root /\n")


def shop(site, directory):
    """A web service and a worker, behind the project's own nginx."""
    app = App(site, directory)
    add_program(app, debian_program("nginx", "nginx", "usr/sbin"))
    app.write("root/nginx.conf", NGINX)
    app.write("root/www/cgi-bin/index.cgi", PAGE)
    (app.directory / "root/www/cgi-bin/index.cgi").chmod(0o755)
    code = BASE | {"environment": ["VERSION", "BROKEN"]}
    proxy = {"command": "nginx -e stderr -c /nginx.conf", "depends_on": ["web"]}
    app.define(
        {
            "web": code | {"command": "httpd -f -p 8000 -h /www", "expose": [8000]},
            "worker": code | {"command": "sleep 3600"},
            "nginx": BASE | proxy | {"x-nomadpy-expose": f"{app.name}.example.test:80"},
        }
    )
    app.cli("up", VERSION="1", BROKEN="none")
    return app


@contextlib.contextmanager
def repeated(request, threads=1):
    """Yield the time and the result of ten requests a second."""
    results, done = [], threading.Event()
    start = time.monotonic()

    def run(first):
        for number in itertools.count(first, threads):
            if done.wait(max(0, start + number / 10 - time.monotonic())):
                return
            try:
                results.append((time.monotonic(), request(number)))
            except (OSError, http.client.HTTPException) as error:
                results.append((time.monotonic(), repr(error)))

    workers = [threading.Thread(target=run, args=(first,)) for first in range(threads)]
    for worker in workers:
        worker.start()
    try:
        yield results
    finally:
        done.set()
        for worker in workers:
            worker.join()


def visits(app):
    """Twenty visitors, for whom every 50th request fails in any release."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    name = f"{app.name}.example.test"

    def visit(number):
        with contextlib.closing(http.client.HTTPConnection(name)) as connection:
            plain = socket.create_connection(
                (app.site.host.address, 443), 10, (f"10.88.0.{100 + number % 20}", 0)
            )
            connection.sock = context.wrap_socket(plain, server_hostname=name)
            connection.request("GET", "/?cart" if number % 50 else "/?flaky")
            response = connection.getresponse()
            return f"{response.status} {response.read().decode()}"

    return repeated(visit)


def newest(app):
    return app.site.api.get("/v1/releases", stack=app.name)[0]


@pytest.mark.parametrize("broken", ["all", "cart"])
def test_a_release_of_errors_is_undone_with_no_command_attached(site, tmp_path, broken):
    app = shop(site, tmp_path / broken)
    with visits(app) as results:
        until(lambda: len(results) > 150, seconds=120, what="earlier traffic")
        assert {result for _, result in results} == {"200 1", "500 1"}
        app.cli("up", "-detach", VERSION="2", BROKEN=broken)
        until(lambda: newest(app)["Phase"] == "done", seconds=300, what="the revert")
        count = len(results)
        until(lambda: len(results) > count + 60, seconds=120, what="later traffic")
    # The first instance is checked without a query string, so only visitors find the broken cart.
    assert any(result == "500 2" for _, result in results) == (broken == "cart")
    assert {result[-2:] for _, result in results[-30:]} == {" 1"}
    assert app.sh("worker", "echo $VERSION") == "1"
    evidence = f"{app.name}.example.test" if broken == "cart" else "returned status 500"
    assert evidence in app.cli("stack", "history")
    until(
        lambda: "Release 2 failed" in app.attempt(sys.executable, "-m", "nomadpy", "alerts").stdout,
        seconds=90,
        what="the alert",
    )
    assert "HEAD" not in app.cli("requests", "-status", "5xx")
    assert "is up" not in app.cli("up", "-monitor", VERSION="3", BROKEN="all", status=1)
    app.cli("down")


@pytest.mark.parametrize(
    ("port", "handler"), [(18411, "/bin/true"), (18412, "/bin/sleep 600")], ids=["drops", "hangs"]
)
def test_a_release_whose_published_port_stops_responding_is_undone(site, tmp_path, port, handler):
    app = App(site, tmp_path / f"port{port}")
    web = {
        "image": IMAGE,
        "init": True,
        "restart": "always",
        "ports": [f"{port}:8000"],
        "healthcheck": {"test": ["CMD", "true"], "interval": "1s"},
    }
    app.define({"web": web | {"command": "httpd -f -p 8000 -h /tmp"}})
    app.cli("up")
    app.define({"web": web | {"command": f"nc -ll -p 8000 -e {handler}"}})
    output = app.cli("up", status=1)
    assert "worked before, but did not respond" in output
    with contextlib.closing(http.client.HTTPConnection(site.host.address, port, 10)) as connection:
        connection.request("GET", "/")
        assert connection.getresponse().status == 404
    app.cli("down")


def test_a_broken_service_is_undone_next_to_one_with_200_host_names(site, tmp_path):
    app = App(site, tmp_path / "domains")
    app.write("www/cgi-bin/index.cgi", PAGE)
    (app.directory / "www/cgi-bin/index.cgi").chmod(0o755)
    app.write("Dockerfile", f"FROM {IMAGE}\nCOPY www /www\n")
    server = BASE | {"command": "httpd -f -p 8000 -h /www", "expose": [8000]}
    blogs = [f"blog{number}.example.test" for number in range(200)]
    web = {"environment": ["VERSION", "BROKEN"], "x-nomadpy-expose": f"{app.name}.example.test"}
    app.define({"blog": server | {"x-nomadpy-expose": blogs}, "web": server | web})
    app.cli("up", VERSION="1", BROKEN="none")
    output = app.cli("up", VERSION="2", BROKEN="all", status=1)
    assert f"{app.name}.example.test" in output
    with visits(app) as results:
        until(lambda: len(results) > 20, seconds=60, what="later traffic")
    assert {result for _, result in results} == {"200 1", "500 1"}
    app.cli("down")


def test_thirty_good_releases_stay_despite_background_errors(site, tmp_path):
    app = shop(site, tmp_path / "good")
    with visits(app) as results:
        for version in range(2, 32):
            app.cli(
                "up", *(["-monitor"] if version == 31 else []), VERSION=str(version), BROKEN="none"
            )
            # This is long enough for real traffic to fail a release.
            count = len(results) + 150
            until(lambda count=count: len(results) > count, seconds=120, what="traffic")
            assert newest(app)["Status"] == "deployed"
            assert results[-1][1].endswith(f" {version}")
    assert 0.015 < sum(result.startswith("500") for _, result in results) / len(results) < 0.025
    app.cli("down")


@pytest.mark.parametrize("case", SAMPLE, ids=str)
def test_the_verdict_matches_what_visitors_saw(site, tmp_path, case):
    app = App(site, tmp_path / f"case{SAMPLE.index(case)}")
    add_program(app, debian_program("nginx", "nginx", "usr/sbin"))
    app.write("root/nginx.conf", NGINX)
    with scripted_site(app, case) as scripted, repeated(scripted.visit, threads=8) as results:
        until(lambda: len(results) > 150, seconds=120, what="earlier traffic")
        if case.history == "after-failure":
            scripted.deploy(2, "5xx", status=1)
        began_s = time.monotonic()
        scripted.deploy(3, case.kind, "-detach")
        if case.history == "outside-outage":
            scripted.begin_outage()
        until(lambda: newest(app)["Phase"] in ("watch", "done"), seconds=300, what="a result")
        if case.verdict == "failed":
            until(lambda: newest(app)["Phase"] == "done", seconds=300, what="the revert")
        # This is long enough for real traffic to fail a good release.
        count = len(results) + 200
        until(lambda: len(results) > count, seconds=120, what="later traffic")
    release = newest(app)
    print(release["Failure"], release["Notes"])
    seen = [result for moment, result in results if moment > began_s]
    visits = [result for result in seen if isinstance(result, Visit)]
    check(case, 3, release["Status"], scripted.running(), visits)
    # Any other result is an error that no instance returned, such as a timeout.
    assert not case.overlaps or seen == visits
    app.cli("down")


def test_etcd_keeps_its_quorum_through_a_good_and_a_bad_update(site, tmp_path):
    app = App(site, tmp_path / "ring")
    add_program(app, debian_program("etcd-server", "etcd"))
    ports = {f"etcd{number}": 23790 + number for number in (1, 2, 3)}
    peers = ",".join(f"{name}=http://{name}:2380" for name in ports)
    check = {"test": "busybox wget -qO- 127.0.0.1:2379/health", "interval": "2s", "retries": 30}
    members = {
        name: BASE
        | {
            "command": (
                f"etcd --name {name} --data-dir /data/etcd --initial-cluster {peers} --listen-peer-urls http://0.0.0.0:2380 "
                f"--initial-advertise-peer-urls http://{name}:2380 --listen-client-urls http://0.0.0.0:2379 "
                f"--advertise-client-urls http://{name}:2379 --snapshot-count ${{COUNT}}"
            ),
            "healthcheck": check,
            "volumes": [f"{name}:/data"],
            "ports": [f"{port}:2379"],
            "expose": [2380],
        }
        for name, port in ports.items()
    }
    app.define(members, volumes={name: {} for name in ports})
    app.cli("up", COUNT="1000")

    def write(_):
        """Try each member twice, as a client would across an election. Only a quorum can commit."""
        for port in [*ports.values()] * 2:
            connection = http.client.HTTPConnection(site.host.address, port, timeout=1)
            with (
                contextlib.closing(connection),
                contextlib.suppress(OSError, http.client.HTTPException),
            ):
                connection.request(
                    "POST", "/v3/kv/put", json.dumps({"key": "YQ==", "value": "Yg=="})
                )
                if connection.getresponse().status == 200:
                    return "committed"
        return "failed"

    def processes(_):
        command = ["docker", "-H", site.node_docker.endpoint, "ps", "--format", "{{.Command}}"]
        time.sleep(0.5)
        return subprocess.check_output(command).count(b"etcd --name")

    with repeated(write) as writes, repeated(processes) as counts:
        assert "one at a time: etcd1, etcd2, etcd3" in app.cli("up", COUNT="2000")
        assert "not updated: ring-etcd2, ring-etcd3" in app.cli("up", COUNT="typo", status=1)
        app.cli("rollback")
    print(f"{len(writes)} writes")
    assert {result for _, result in writes} == {"committed"}
    assert min(count for _, count in counts) == 2
    for name in ports:
        assert "2000" in app.sh(name, "cat /proc/1/cmdline")
    app.cli("down")
