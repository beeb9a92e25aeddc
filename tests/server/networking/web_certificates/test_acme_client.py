"""Orders against pebble."""

import http.server
import json
import os
import sys
import threading
import time

import msgspec
import pytest
import requests
from acme import client
from cryptography import x509
from josepy import JWKEC

from nomadpy.config.integrations.acme import AcmeBlock
from nomadpy.pki.web import new_key
from nomadpy.server.networking.web_certificates import renewal_info
from nomadpy.server.networking.web_certificates.acme_client import _Network, order_certificate
from nomadpy.server.networking.web_certificates.order_error import OrderError
from nomadpy.server.networking.web_certificates.orders import thumbprint
from tests.support.debian_sid import sid_programs
from tests.support.server.pebble import pebble

pytestmark = pytest.mark.real_time

ACCOUNT = new_key()
HOOK = """
import json, sys, urllib.request
api, log, action, host, value = sys.argv[1:]
route = {"present": "set-txt", "cleanup": "clear-txt"}[action]
urllib.request.urlopen(f"{api}/{route}", json.dumps({"host": host, "value": value}).encode())
print(action, host, file=open(log, "a"))
"""


class Responder(http.server.BaseHTTPRequestHandler):
    """Answers challenges for ours.example.org as a client's ingress does, and acts as a rate-limited CA at /limited."""

    def do_GET(self):
        is_ours = self.headers["Host"].startswith("ours.example.org")
        status, body = (
            200 if is_ours else 404,
            f"{self.path.rpartition('/')[2]}.{thumbprint(ACCOUNT)}",
        )
        if self.path == "/limited":
            problem = {
                "type": "urn:ietf:params:acme:error:rateLimited",
                "detail": "too many orders",
            }
            status, body = 429, json.dumps(problem)
        self.send_response(status)
        self.send_header("Retry-After", "7200")
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, *_):
        pass


@pytest.fixture(scope="module")
def port():
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Responder) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server.server_address[1]
        server.shutdown()


@pytest.fixture(scope="module")
def ca(port):
    with pebble(port) as running:
        yield running


def order(ca, host_name, **changes):
    settings = AcmeBlock(
        directory=ca.directory, ca_file=ca.ca_file, accept_terms=True, email="ops@example.org"
    )
    return order_certificate(
        msgspec.structs.replace(settings, **changes), ACCOUNT, host_name, threading.Event()
    )


def test_an_account_orders_and_renews_a_certificate_by_http_01(ca):
    first, second = order(ca, "ours.example.org"), order(ca, "ours.example.org")
    assert first.key_pem != second.key_pem
    leaf, *issuers = x509.load_pem_x509_certificates(second.chain_pem.encode())
    (root,) = x509.load_pem_x509_certificates(ca.roots_pem.encode())
    leaf.verify_directly_issued_by(issuers[0])
    issuers[-1].verify_directly_issued_by(root)
    assert second.dns_names == ("ours.example.org",)


def test_a_wildcard_is_validated_through_the_dns_hook(ca, tmp_path):
    log = tmp_path / "log"
    hook = [sys.executable, "-c", HOOK, ca.dns_api, str(log)]
    assert order(ca, "*.example.org", dns_hook=hook).dns_names == ("*.example.org",)
    assert log.read_text().split() == [
        "present",
        "_acme-challenge.example.org.",
        "cleanup",
        "_acme-challenge.example.org.",
    ]


@pytest.mark.parametrize(
    ("host_name", "changes", "reason"),
    [
        ("theirs.example.org", {}, "validation failed: .*404"),
        ("*.example.com", {"dns_hook": ["/bin/false"]}, "the DNS hook exited with code 1"),
        (
            "a.example.net",
            {"challenge": "dns-01", "dns_hook": ["/bin/false"]},
            "the DNS hook exited",
        ),
        ("bad_name.example.org", {}, "the CA rejected the request"),
        ("ours.example.org", {"ca_file": ""}, "not trusted; check server.acme.ca_file"),
    ],
)
def test_a_failed_order_reports_why(ca, host_name, changes, reason):
    with pytest.raises(OrderError, match=reason) as raised:
        order(ca, host_name, **changes)
    assert raised.value.wait_s == 0


def test_a_rate_limit_carries_its_retry_after_header(ca, port):
    with pytest.raises(OrderError, match="too many orders") as raised:
        order(ca, "ours.example.org", directory=f"http://127.0.0.1:{port}/limited")
    assert 7100 < raised.value.wait_s <= 7200


async def test_a_failed_query_for_renewal_information_gives_no_advice(ca, port):
    chain = order(ca, "ours.example.org").chain_pem
    advice = await renewal_info.fetch(
        AcmeBlock(directory=f"http://127.0.0.1:{port}/limited"), chain
    )
    assert advice == (None, 3600)


def test_an_order_survives_a_failed_poll(ca, monkeypatch):
    send, failed = requests.Session.request, []

    def unreliable(session, method, url, **options):
        if "/my-order/" in url and not failed:
            failed.append(url)
            raise requests.ConnectionError
        return send(session, method, url, **options)

    monkeypatch.setattr(requests.Session, "request", unreliable)
    assert order(ca, "ours.example.org").dns_names == ("ours.example.org",)
    assert failed


@pytest.mark.long
async def test_a_current_pebble_advises_renewing_a_revoked_certificate(port, monkeypatch):
    monkeypatch.setenv(
        "PATH", str(sid_programs("sid-pebble", ["pebble"], ["pebble"])), prepend=os.pathsep
    )
    post, replaced = client.ClientNetwork.post, []

    def recorded(network, url, *arguments, **options):
        response = post(network, url, *arguments, **options)
        if url.endswith("/order-plz"):
            replaced.append(response.json().get("replaces"))
        return response

    monkeypatch.setattr(client.ClientNetwork, "post", recorded)
    with pebble(port) as ca:
        settings = AcmeBlock(directory=ca.directory, ca_file=ca.ca_file, accept_terms=True)
        pair = order(ca, "ours.example.org")
        assert (await renewal_info.fetch(settings, pair.chain_pem)).renew_ns > time.time_ns()
        network = _Network(JWKEC.load(pair.key_pem), ca.ca_file, threading.Event())
        acme = client.ClientV2(client.ClientV2.get_directory(ca.directory, network), network)
        acme.revoke(x509.load_pem_x509_certificate(pair.chain_pem.encode()), 1)
        assert (await renewal_info.fetch(settings, pair.chain_pem)).renew_ns < time.time_ns()
        # The CA rejects a second replacement, which then becomes a plain order.
        for _ in range(2):
            order_certificate(
                settings, ACCOUNT, "ours.example.org", threading.Event(), pair.chain_pem
            )
    assert replaced == [None, renewal_info.certificate_id(pair.chain_pem), None]
