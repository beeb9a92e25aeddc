"""The search domains of an allocation in the cluster network, on hosts with common resolver setups."""

import pytest

from nomadpy.agent.alloc_dir import name_files
from nomadpy.models.jobs.resources import DNSConfig

NAMESPACE = "default.virtual.nomad"
STACK = f"photos.{NAMESPACE}"


def searched(host, **dns):
    text = name_files.resolv_conf(DNSConfig(**dns), host, "10.160.0.1", NAMESPACE)
    (line,) = [line for line in text.splitlines() if line.startswith("search ")]
    return line.split()[1:]


@pytest.mark.parametrize(
    ("host", "dns", "expected"),
    [
        ("search .\n", {}, [NAMESPACE]),
        ("search . home.test\n", {}, ["home.test", NAMESPACE]),
        ("search .\n", {"searches": [STACK]}, [STACK, NAMESPACE]),
        ("search a.test b.test\n", {"searches": [STACK]}, [STACK, NAMESPACE, "a.test", "b.test"]),
        ("search a.test\r\ndomain b.test\r\n", {"searches": [STACK]}, [STACK, NAMESPACE, "b.test"]),
        # As in Docker, `dns_search` replaces the host's domains, and "." removes them.
        ("search a.test\n", {"searches": [STACK, "own.test"]}, [STACK, "own.test", NAMESPACE]),
        ("search a.test\n", {"searches": [STACK, "."]}, [STACK, NAMESPACE]),
        # A wildcard record in a.test would capture example.com.
        ("search a.test\n", {"searches": [STACK], "options": ["ndots:2"]}, [STACK, NAMESPACE]),
        ("search a.test\noptions ndots:5\n", {"searches": [STACK]}, [STACK, NAMESPACE]),
    ],
)
def test_the_search_list(host, dns, expected):
    assert searched(host, **dns) == expected


@pytest.mark.parametrize(
    ("own", "behind_stub"),
    [
        ("nameserver 127.0.0.53\nsearch home.test\n", "nameserver 192.0.2.1\nsearch home.test\n"),
        ("nameserver 127.0.0.1\nsearch home.test\n", None),
    ],
    ids=["systemd-resolved", "dnsmasq"],
)
def test_a_host_with_a_local_resolver_keeps_its_domains(own, behind_stub, tmp_path, monkeypatch):
    (tmp_path / "own").write_text(own)
    if behind_stub:
        (tmp_path / "behind").write_text(behind_stub)
    monkeypatch.setattr(name_files, "RESOLV_CONF", str(tmp_path / "own"))
    monkeypatch.setattr(name_files, "_BEHIND_STUB", str(tmp_path / "behind"))
    assert searched(name_files.host_resolv_conf()) == ["home.test", NAMESPACE]
