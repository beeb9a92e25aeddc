"""Tasks resolve names and serve traffic on hosts without IPv6, and on hosts with systemd-resolved's stub resolver."""

import sys

import pytest

from tests.support.private_hosts import OUTSIDE, OUTSIDE_NAME, WebTask, private_lan
from tests.support.socket_filter import without_sockets
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

# A seccomp filter makes socket(AF_INET6) fail as it does after booting with ipv6.disable=1.
WITHOUT_IPV6_SOCKETS = without_sockets("AF_INET6")


@pytest.fixture
def host():
    with private_lan() as add_host:
        yield add_host("h1", 11)


def disable_ipv6(host, method):
    host.sh("sysctl -w net.ipv6.conf.all.disable_ipv6=1 net.ipv6.conf.default.disable_ipv6=1")
    if method == "kernel":
        host.wrapper = [sys.executable, "-S", "-c", WITHOUT_IPV6_SOCKETS]


@pytest.mark.parametrize("method", [pytest.param("sysctl", marks=pytest.mark.long), "kernel"])
def test_dns_the_proxy_and_the_ingress_work_without_ipv6(host, method):
    disable_ipv6(host, method)
    host.start_docker()
    host.init()
    host.cli("network", "enable", "-allow-unencrypted")
    wait(lambda: "nomadpy-" in host.sh("ip link"), "the tunnel")
    bridged = WebTask(host, host, "exec", "bridge", Proxy={"Port": 8080, "Publish": True})
    container = WebTask(host, host, "docker", "host", Ingress={"HostNames": ["app.test"]})
    for task in (bridged, container):
        assert task.reaches(OUTSIDE_NAME, "outside")
        assert task.reaches(f"{bridged.name}.proxy.nomad:8080", bridged.name)
    request = f"curl -skm 3 --noproxy '*' --resolve app.test:443:{host.address} https://app.test/"
    wait(lambda: host.sh(request, check=False) == container.name, "the ingress")
    findings = host.doctor(host)
    assert [findings[check][0]["Status"] for check in ("firewall", "task-dns")] == ["ok", "ok"]


@pytest.mark.parametrize("method", ["sysctl", "kernel"])
def test_an_ipv6_bind_address_without_ipv6_is_rejected_with_the_fix(host, method):
    disable_ipv6(host, method)
    output = host.nomadpy("agent", "-dev", "-bind", "::1", status=1)
    assert "IPv6 is disabled" in output
    assert "bind_addr" in output


@pytest.mark.parametrize("node_dns", ["true", pytest.param("false", marks=pytest.mark.long)])
def test_tasks_resolve_names_behind_the_stub_resolver_even_after_it_rewrites_its_files(
    host, node_dns
):
    host.sh(f"""
        id systemd-resolve || useradd --system --no-log-init systemd-resolve
        printf '[Resolve]\\nDNS={OUTSIDE}\\nFallbackDNS=\\nLLMNR=no\\nMulticastDNS=no\\nDNSSEC=no\\n' > /etc/systemd/resolved.conf
        mkdir -p /run/systemd/netif/links
        ln -sf ../run/systemd/resolve/stub-resolv.conf /etc/resolv.conf
    """)
    host.start_dbus()
    host.daemon("/usr/lib/systemd/systemd-resolved")
    wait(lambda: "127.0.0.53" in host.sh("cat /etc/resolv.conf", check=False), "the stub resolver")
    host.start_docker()
    host.configure(f'client {{\n  options = {{ "dns.enabled" = "{node_dns}" }}\n}}\n')
    host.init("-raw-exec")
    tasks = [
        WebTask(host, host, driver, mode)
        for driver in ("docker", "exec", "raw_exec")
        for mode in ("host", "bridge")
    ]
    for task in tasks:
        assert task.reaches(OUTSIDE_NAME, "outside")

    # As a new DHCP lease or a VPN does.
    host.sh(f"resolvectl dns eth0 {OUTSIDE}; resolvectl domain eth0 corp.test")
    wait(lambda: "corp.test" in host.sh("cat /etc/resolv.conf"), "the new search domain")
    isolated = [task for task in tasks if task.name.endswith("bridge")]
    assert [task.name for task in isolated if "127.0.0.53" in task.sh("cat /etc/resolv.conf")] == []
    for task in tasks:
        assert task.reaches(OUTSIDE_NAME, "outside")
