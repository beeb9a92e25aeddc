"""`cluster reboot` of three hosts fails no request to a service with one instance, for a client that tries each address."""

import contextlib
import http.client
import socket

import pytest
import yaml

from nomadpy.demo.client import ApiError
from tests.drill.test_default_hosts import errors
from tests.support.drill.drill_load import Stream
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

NAME = "single.example"
SERVER = """mkdir -p /tmp/site/cgi-bin && cd /tmp/site && echo done >index.html
printf '#!/bin/sh\\nsleep 6; echo; echo done\\n' >cgi-bin/slow && chmod +x cgi-bin/slow
exec httpd -f -p 80"""


@pytest.fixture(scope="module")
def site(_site):
    return _site.build_default()


def connect(site, first):
    """Like a browser, try the next address if a host refuses the connection or is off."""
    for host in (first, *site.hosts):
        with contextlib.suppress(OSError):
            return socket.create_connection((host.address, 443), 2)
    raise ApiError("no host accepted a connection")


def sender(site, path):
    def send(host, _number):
        with contextlib.closing(http.client.HTTPConnection(NAME)) as connection:
            with connect(site, host) as plain:
                plain.settimeout(30)
                connection.sock = site.tls.wrap_socket(plain, server_hostname=NAME)
            connection.request("GET", path)
            response = connection.getresponse()
            if (reply := (response.status, response.read())) != (200, b"done\n"):
                raise ApiError(f"unexpected response: {reply}")

    return send


def test_cluster_reboot_fails_no_request_to_a_single_instance(site):
    service = {
        "build": ".",
        "init": True,
        "command": ["sh", "-c", SERVER],
        "x-nomadpy-expose": f"{NAME}:80",
    }
    (site.project / "single.yaml").write_text(
        yaml.safe_dump({"name": "single", "services": {"page": service}})
    )
    site.nomadpy("up -f single.yaml")
    for host in site.hosts:
        wait(
            lambda host=host: sender(site, "/")(host, 0) or True, "a certificate", ignoring=OSError
        )
    streams = [Stream(sender(site, "/"), lambda: site.hosts, 0.1)]
    streams += [
        Stream(sender(site, "/cgi-bin/slow"), lambda host=host: [host], 0.1) for host in site.hosts
    ]
    with contextlib.ExitStack() as stack:
        for stream in streams:
            stack.callback(stream.stop)
        with site.step("cluster reboot", outage=True), contextlib.ExitStack() as firmware:
            for host in site.hosts:
                firmware.enter_context(host.restarting())
            site.nomadpy("cluster reboot -yes")
    requests = [request for stream in streams for request in stream.requests]
    print(f"{NAME}: {len(requests)} requests, {len(errors(requests))} failed")
    assert all(len(stream.requests) > 10 for stream in streams)
    assert not errors(requests)
