"""The rule for proxies. The expected results follow the documentation of Go's httpproxy package."""

import contextlib
import random
import socket

import pytest

from nomadpy.runtime.network.http_proxy import ProxyRule, proxy_unless_private, without_logins

PROXY = "http://ann:hunter2@proxy.test:3128"


@pytest.mark.parametrize(
    ("url", "no_proxy", "proxied"),
    [
        ("https://login.corp.test/keys", "", True),
        ("http://login.corp.test/keys", "", False),
        ("https://login.corp.test/keys", "other.test, corp.test", False),
        ("https://LOGIN.corp.test./keys", "Corp.Test", False),
        ("https://login.corp.test/keys", ".corp.test", False),
        ("https://login.corp.test/keys", "*.corp.test", False),
        ("https://corp.test/keys", "*.corp.test", True),
        ("https://login.corp.test/keys", "orp.test", True),
        ("https://login.corp.test:8443/keys", "login.corp.test:8443", False),
        ("https://login.corp.test:8443/keys", "login.corp.test:443", True),
        ("https://login.corp.test/keys", "login.corp.test:443", False),
        ("https://login.corp.test/keys", "*", False),
        ("https://192.0.2.7/keys", "corp.test,192.0.2.0/24", False),
        ("https://192.0.2.7/keys", "192.0.2.128/25", True),
        ("https://192.0.2.7/keys", "2.7", True),
        ("https://192.0.2.7:5000/keys", "192.0.2.7:5000", False),
        ("https://[2001:db8::7]/keys", "2001:db8::/64", False),
        ("https://[2001:db8::7]/keys", "2001:db8::7", False),
        ("https://[2001:db8::7]:5000/keys", "[2001:db8::7]:5000", False),
        ("https://[2001:db8::7]/keys", "192.0.2.0/24", True),
        ("https://localhost/keys", "", False),
        ("https://127.0.0.2/keys", "", False),
        ("https://[::1]:8443/keys", "", False),
    ],
)
def test_no_proxy_is_read_as_go_reads_it(url, no_proxy, proxied):
    rule = ProxyRule.from_environment({"HTTPS_PROXY": "127.0.0.1:3128", "NO_PROXY": no_proxy})
    assert rule.proxy_for(url) == ("http://127.0.0.1:3128" if proxied else None)


def test_an_error_names_the_proxy_without_its_login():
    assert ProxyRule(https=PROXY).route("https://a.test") == " through the proxy proxy.test:3128"
    assert "hunter2" not in ProxyRule(https="socks5://ann:hunter2@a:1").route("https://a.test")
    assert without_logins(f"url='{PROXY}'") == "url='http://proxy.test:3128'"


@pytest.mark.parametrize(
    ("url", "address", "proxied"),
    [
        ("https://vault.test", "10.0.0.5", False),
        ("https://vault.test", "8.8.8.8", True),
        ("https://vault.test", None, True),
        ("http://vault.test", None, False),
    ],
)
def test_a_service_on_the_private_network_is_reached_directly(monkeypatch, url, address, proxied):
    def resolve(*_, **__):
        if address is None:
            raise socket.gaierror
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (address, 0))]

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    for name, value in (("http_proxy", PROXY), ("https_proxy", PROXY), ("no_proxy", "other.test")):
        monkeypatch.setenv(name, value)
    assert proxy_unless_private(url) == (PROXY if proxied else None)


def test_random_variables_give_a_result_or_a_value_error_without_the_login():
    randomness = random.Random(1)
    pieces = [
        *":/[]*.,@ %",
        "://",
        "http",
        "::1",
        "10.0.0.1",
        "/8",
        "443",
        "\u00b2",
        "a",
        "hunter2@",
    ]
    for _ in range(3000):
        proxy, exceptions = ("".join(randomness.choices(pieces, k=6)) for _ in range(2))
        rule = ProxyRule(https=proxy, exceptions=exceptions)
        with contextlib.suppress(ValueError):
            assert rule.proxy_for("https://a.test") in (
                None,
                proxy.strip(),
                f"http://{proxy.strip()}",
            )
        assert "hunter2" not in rule.route("https://a.test")
