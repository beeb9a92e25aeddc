"""A chaos preview on a real host stays away from production, gets its traffic, and is repaired."""

import json
import re
import shlex
import sys

import pytest

from tests.support.compose_site import service
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

SHARED = {"networks": {"default": {"external": True, "name": "shared"}}}
SERVER = """
busybox mkdir -p /www/cgi-bin; echo ok > /www/index.html; : > /www/orders
printf '#!/bin/sh\\necho $QUERY_STRING >> /www/orders; echo; echo ok\\n' > /www/cgi-bin/order
busybox chmod +x /www/cgi-bin/order
exec busybox httpd -f -p 8080 -h /www
"""
CALLER = """
order() { busybox timeout 3 busybox wget -qO- "http://$1/cgi-bin/order?$2"; }
order store-web:8080 name
order $1:8087 node
set -- $(busybox ip route)
order $3:8087 gateway
. /server
"""


def server(script="/server", **fields):
    return service(
        "./server:/server:ro",
        "./caller:/caller:ro",
        command=f"sh {script}",
        network_mode="bridge",
        healthcheck={"test": "test -e /www/orders", "interval": "2s", "retries": 30},
        **fields,
    )


def web_project(project, name, web):
    app = project(name)
    app.write("server", SERVER)
    app.write("caller", CALLER)
    app.define({"web": web}, **SHARED)
    return app


@pytest.fixture(scope="module")
def store(project):
    app = web_project(project, "store", server(ports=["8087:8080"]))
    app.cli("up")
    return app


def take_orders(store):
    return store.sh("web", "cat /www/orders; : > /www/orders").split()


def test_probes_and_commands_go_to_the_copy(store):
    fetch = shlex.join([sys.executable, "-m", "nomadpy", "exec", "-T", "-name"])
    options = {
        "preview": True,
        "schedule": "freeze=web@1s+7s",
        "rate": 3,
        "probe": f"POST http://{store.site.host.address}:8087/cgi-bin/order?1 item=tea",
        "traffic": "curl -fsm5 $CHAOS_URL/cgi-bin/order?2",
        "write": "curl -fsm5 $CHAOS_HOST:$CHAOS_PORT_8087/cgi-bin/order?$CHAOS_ID",
        "verify": f"{fetch} $CHAOS_STACK web cat /www/orders",
        "settle": "1s",
        "require": "errors = 0",
    }
    store.write("nomadpy-chaos.yaml", json.dumps(options))
    printed = store.cli("chaos", "-yes", status=1)
    assert re.search(r"was not met: measured \d+ for -traffic", printed)
    assert "acknowledged writes are stored once" in printed
    assert take_orders(store) == []


@pytest.mark.parametrize(
    ("allowed", "orders"),
    [("", []), ("store-web HOST", ["name", "node"]), ("network", ["name", "node", "gateway"])],
)
def test_the_copy_reaches_only_what_the_user_allows(project, store, allowed, orders):
    host = store.site.host.address
    app = web_project(project, "caller", server(f"/caller {host}", ports=["8088:8080"]))
    flags = [f"-allow-outside={entry}" for entry in allowed.replace("HOST", host).split()]
    app.cli("chaos", "-yes", "-preview", "-schedule=freeze=web@0s+1s", *flags)
    assert take_orders(store) == orders


def test_the_copy_gets_the_busiest_paths_and_is_repaired_after_a_failure(project):
    app = project("brittle", "no-reconnect")
    app.cli("up")
    app.cli("chaos", "-dry-run", "-probe=/orders")
    wait(lambda: "add: -probe web/orders" in app.cli("chaos", "-dry-run"), "the proposal")
    faults = "-fault=reset=db", "-fault=slow=100ms:db"
    printed = app.cli(
        "chaos", "-yes", "-preview", "-rate=3", "-recovery-timeout=5s", *faults, status=1
    )
    assert ".brittle.example/orders" in printed
    assert "database error" in printed
    assert re.search(r"^reset=db +failed.*\nslow=100ms:db +passed", printed, re.MULTILINE)
