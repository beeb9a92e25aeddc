"""Clients without timeouts get an error soon after their server's host loses power, on every path."""

import contextlib
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from concurrent.futures import wait as wait_for_all

import pytest

from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

PORT, HOST_NAME, WITHIN_S = 7000, "echo.example", 30
COMPOSE = f"""
name: resets
services:
  server:
    build: .
    command: sh -c 'httpd -p 8080 -h /app/www; exec nc -ll -p {PORT} -e cat'
    ports: ["{PORT}:{PORT}"]
    stop_grace_period: 1s
    labels:
      traefik.enable: "true"
      traefik.http.routers.echo.rule: Host(`{HOST_NAME}`)
      traefik.http.services.echo.loadbalancer.server.port: "8080"
    deploy: {{placement: {{constraints: [node.hostname==h1]}}}}
  client:
    build: .
    command: sleep 10000
    stop_grace_period: 1s
    deploy: {{placement: {{constraints: [node.hostname==h2]}}}}
"""
STREAM = """#!/bin/sh
printf 'Content-Type: text/plain\\r\\n\\r\\n'
while echo tick; do sleep "$QUERY_STRING"; done
"""
PAUSES_S = {"busy": 1, "idle": 1000}


def through_virtual_address(host, pause_s):
    script = f"mkfifo /tmp/$$; (while echo tick; do sleep {pause_s}; done >/tmp/$$ 2>&-) & nc server {PORT} </tmp/$$; true"
    container = "$(docker ps -q --filter 'name=^client-[0-9a-f-]{36}$')"
    assert "tick" in host.run(f"docker exec {container} sh -c '{script}'")


def through_proxy(host, pause_s):
    with socket.create_connection((host.address, PORT), 200) as sock:
        sock.sendall(b"x")
        with contextlib.suppress(ConnectionError):
            while sock.recv(1):
                if pause_s == PAUSES_S["busy"]:
                    time.sleep(pause_s)
                    sock.sendall(b"x")


def through_ingress(host, pause_s):
    with socket.create_connection((host.address, 80), 200) as sock:
        sock.sendall(
            f"GET /cgi-bin/stream?{pause_s} HTTP/1.0\r\nHost: {HOST_NAME}\r\n\r\n".encode()
        )
        assert b" 200 " in sock.recv(1000)
        with contextlib.suppress(ConnectionError):
            while sock.recv(1000):
                pass


@pytest.fixture
def clients(default):
    """Futures that complete when their connection ends, with the time."""
    (default.project / "resets.yaml").write_text(COMPOSE)
    script = default.project / "www/cgi-bin/stream"
    script.write_text(STREAM)
    script.chmod(0o755)
    default.nomadpy("up -f resets.yaml")

    def hold(path, pause_s):
        path(default.hosts[1], pause_s)
        return time.monotonic()

    with ThreadPoolExecutor(6) as pool:
        yield {
            f"{kind} {path.__name__}": pool.submit(hold, path, pause_s)
            for path in (through_virtual_address, through_proxy, through_ingress)
            for kind, pause_s in PAUSES_S.items()
        }
        default.nomadpy("down -f resets.yaml")


@pytest.mark.parametrize("agent_stops_first", [False, True])
def test_connections_get_an_error_within_30_seconds_of_a_power_cut(
    default, clients, agent_stops_first
):
    host = default.hosts[0]
    with default.step("Power cut with open connections", outage=True):
        if agent_stops_first:
            host.run("systemctl stop nomadpy")
            wait(
                lambda: "down" in [node["Status"] for node in default.get("/v1/nodes")],
                "h1 to be down",
            )
        wait_for_all(clients.values(), timeout=10)
        assert not {name: client.result() for name, client in clients.items() if client.done()}
        cut_s = time.monotonic()
        host.power_off()
        wait_for_all(clients.values(), timeout=2 * WITHIN_S)
        seconds = {
            name: round(client.result(0) - cut_s, 1)
            for name, client in clients.items()
            if client.done()
        }
        print(f"Seconds until the error: {seconds}")
        host.power_on()
    assert {name for name, elapsed in seconds.items() if elapsed <= WITHIN_S} == set(clients)
