"""URL checks, against a local TLS server. No name is sent to a DNS server."""

import contextlib
import http.server
import socket
import ssl
import subprocess
import threading

import msgspec
import pytest

from nomadpy.api_client.client import Client, Settings
from nomadpy.models.network.certificates import IngressCertificate
from nomadpy.models.network.service_tags import PORT_UNUSED
from nomadpy.stacks.reporting import probes, url_checks
from tests.support.cli.faking import fake_agent

HERE = "127.0.0.1"
OWN_IPV6 = "2001:db8::11"


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        is_routed = self.headers["Host"].startswith("shop.test")
        self.send_response(int(self.path[1:]) if is_routed else 500)
        self.end_headers()


@pytest.fixture
def check(tmp_path, monkeypatch):
    pem, key = tmp_path / "site.pem", tmp_path / "key.pem"
    command = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=shop -addext subjectAltName=DNS:shop.test"
    subprocess.run([*command.split(), "-keyout", key, "-out", pem], check=True, capture_output=True)
    monkeypatch.setattr(url_checks, "SETTLE_S", 0)

    def check(status=200, dns=(HERE,), trusted=True, error=""):
        context, trust = (
            ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER),
            ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT),
        )
        if not error:
            context.load_cert_chain(pem, key)
        if trusted:
            trust.load_verify_locations(pem)
        monkeypatch.setattr(probes, "system_context", lambda: trust)
        monkeypatch.setattr(url_checks, "resolve", lambda _: None if dns is None else list(dns))
        row = IngressCertificate(
            namespace="default",
            name="shop.test",
            source="acme",
            status="failing" if error else "valid",
            host_names=[],
            jobs=["web"],
            expiry_time=int(not error),
            retry_time=0,
            error=error,
            certificate="",
            modify_index=1,
        )
        routes = {"GET /v1/ingress/certificates": [msgspec.to_builtins(row)]}
        with (
            http.server.HTTPServer((HERE, 0), Handler) as server,
            fake_agent(routes, monkeypatch) as agent,
            contextlib.closing(Client(Settings(agent.address))) as client,
        ):
            server.socket = context.wrap_socket(server.socket, server_side=True)
            threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
            url = f"https://shop.test:{server.server_port}/{status}"
            try:
                [result] = url_checks.check_urls(client, "default", [("web", url)])
            finally:
                server.shutdown()
        return result

    monkeypatch.setattr(
        url_checks, "find_entrances", lambda _: url_checks.Entrances([HERE], {HERE}, [OWN_IPV6])
    )
    return check


@pytest.mark.parametrize("status", [200, 302, 401, 404, 501])
def test_a_site_that_responds_has_no_notes(check, status):
    assert check(status)[2:] == (True, [], False, False)


@pytest.mark.parametrize(
    ("site", "reachable", "note"),
    [
        ({"status": 503}, False, "status 503"),
        ({"error": "the CA is down"}, False, "certificate could not be issued: the CA is down"),
        ({"trusted": False}, True, "does not trust the certificate"),
        ({"dns": []}, False, "Create this DNS record: shop.test A 127.0.0.1"),
        ({"dns": None}, None, "DNS is unavailable"),
        ({"dns": ["127.0.0.9"]}, None, "resolves to 127.0.0.9"),
        ({"dns": [HERE, "::1"]}, True, "resolves to ::1,"),
        ({"dns": [HERE, "2001:db8::99"]}, True, f"this DNS record: shop.test AAAA {OWN_IPV6}"),
    ],
)
def test_a_problem_is_reported_with_its_cause(check, site, reachable, note):
    result = check(**site)
    assert result.reachable is reachable
    assert note in " ".join(result.notes)
    assert bool(url_checks.server_errors([result])) == ("status" in site)
    assert result.lacks_only_dns == (site == {"dns": []})


@pytest.mark.parametrize(("statuses", "fails"), [([500], True), ([502, 503, 200], False)])
def test_a_published_port_fails_only_if_its_server_errors_last(monkeypatch, statuses, fails):
    remaining = list(statuses)

    class Starting(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(remaining.pop(0) if len(remaining) > 1 else remaining[0])
            self.end_headers()

        do_HEAD = do_GET  # noqa: N815

    monkeypatch.setattr(url_checks, "poll", lambda *_: range(2))
    with (
        http.server.HTTPServer((HERE, 0), Starting) as server,
        contextlib.closing(Client(Settings(f"http://{HERE}:1"))) as client,
    ):
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        urls = [("web", f"http://{HERE}:{server.server_port}")]
        try:
            checks = url_checks.check_until_started(client, "default", urls)
        finally:
            server.shutdown()
    assert bool(url_checks.server_errors(checks)) == fails


def test_a_record_with_a_nodes_own_ipv6_address_is_accepted(check):
    assert check(dns=[OWN_IPV6, HERE])[2:] == (True, [], False, False)


def test_the_nodes_ipv6_addresses_come_from_their_interfaces(monkeypatch):
    networks = [{"Mode": "bridge", "IP": ""}, {"IP": "192.0.2.11"}, {"IP": OWN_IPV6}]
    routes = {
        "GET /v1/nodes": [{"ID": "n", "Address": "192.0.2.11", "Status": "ready"}],
        "GET /v1/node/n": {"NodeResources": {"Networks": networks}},
    }
    with fake_agent(routes, monkeypatch) as agent:
        entrances = url_checks.find_entrances(Client(Settings(agent.address)))
    assert entrances.ipv6 == [OWN_IPV6]
    assert OWN_IPV6 not in entrances.preferred


def test_a_node_that_serves_no_routes_is_not_a_target_for_dns(monkeypatch):
    stub = {"Status": "ready", "NodePool": "workers"}
    routes = {
        "GET /v1/nodes": [stub | {"ID": name, "Address": f"192.0.2.{name}"} for name in "12"],
        "GET /v1/node/1": {"Attributes": {"ingress.excluded": "true"}},
        "GET /v1/node/2": {"Attributes": {"ingress.haproxy.version": "3.2"}},
    }
    with fake_agent(routes, monkeypatch) as agent:
        entrances = url_checks.find_entrances(Client(Settings(agent.address)))
    assert entrances.known & {"192.0.2.1", "192.0.2.2"} == {"192.0.2.2"}


def test_a_resolver_that_hangs_is_not_awaited(monkeypatch):
    released = threading.Event()
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: released.wait())
    monkeypatch.setattr(probes, "DNS_TIMEOUT_S", 0.01)
    assert probes.resolve("shop.test") is None
    released.set()


def test_a_port_that_only_the_proxy_accepts_is_not_reachable(monkeypatch):
    monkeypatch.setattr(probes, "_PORT_RESPONSE_S", 0.01)
    routes = {
        "GET /v1/job/web/allocations": [
            {"ID": "a", "DesiredStatus": "run", "ClientStatus": "running"}
        ],
        "GET /v1/client/allocation/a/checks": {
            "c": {"Check": "port 80", "Status": "success", "Output": PORT_UNUSED}
        },
    }
    with socket.socket() as proxy, fake_agent(routes, monkeypatch) as agent:
        proxy.bind((HERE, 0))
        assert "refused" in probes.probe_port(*proxy.getsockname()).error
        proxy.listen()
        urls = [("web", f"http://{HERE}:{proxy.getsockname()[1]}")]
        [result] = url_checks.check_urls(Client(Settings(agent.address)), "default", urls)
    assert result.reachable is False
    assert "did not open port 80" in result.notes[-1]
