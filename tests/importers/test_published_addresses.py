"""Each spelling of a Compose port opens the IP versions that it opens in Docker, from the file to the proxy's listeners."""

import json

import pytest
import yaml

from nomadpy.agent.proxy.table import Table, listeners
from nomadpy.feature_state.network.proxied_services import table_of
from nomadpy.importers.export.registry import export
from nomadpy.models.network.service_tags import IPV6_PORTS_KEY
from tests.support.import_samples import imported
from tests.support.server.network_world import two_clients

IPV4, IPV6 = ("0.0.0.0", 8085), ("::", 8085)


def project(ports):
    text = json.dumps({"services": {"web": {"image": "web", "ports": ports}}})
    return imported("compose", text, options={"compose_semantics": True})


@pytest.mark.parametrize(
    ("ports", "expected"),
    [
        (["8085:80"], {IPV4, IPV6}),
        (["0.0.0.0:8085:80"], {IPV4}),
        (["[::]:8085:80"], {IPV6}),
        (["0.0.0.0:8085:80/udp"], {IPV4}),
        ([{"host_ip": "0.0.0.0", "published": "8085", "target": 80}], {IPV4}),
        (["0.0.0.0:8085:80", "[::]:8085:80"], {IPV4, IPV6}),
        (["0.0.0.0:8085:80", "8086:80"], {IPV4, ("0.0.0.0", 8086), ("::", 8086)}),
        (["0.0.0.0:8085-8086:80-81"], {IPV4, ("0.0.0.0", 8086)}),
    ],
)
async def test_a_port_is_open_where_docker_opens_it(ports, expected):
    result = project(ports)
    async with two_clients() as (world, *_):
        await world.register(result.stack.jobs[0].job)
        table = Table(services=table_of(world.state))
    assert {(listener.address, listener.port) for listener in listeners(table)} == expected
    assert not [row for row in result.report if "also open" in row.reason]


@pytest.mark.parametrize(
    ("host_ip", "is_open", "is_reported"),
    [("", True, False), ("0.0.0.0", False, False), ("::", True, True)],
)
def test_a_port_in_host_mode_is_open_over_ipv6_unless_it_is_on_the_ipv4_wildcard(
    host_ip, is_open, is_reported
):
    result = project([{"host_ip": host_ip, "published": "8085", "target": 80, "mode": "host"}])
    (group,) = result.stack.jobs[0].job["TaskGroups"]
    assert (IPV6_PORTS_KEY in (group.get("Meta") or {})) == is_open
    assert any("also open over IPv4" in row.reason for row in result.report) == is_reported


@pytest.mark.parametrize(
    ("entry", "host_ip"),
    [("0.0.0.0:8085:80", "0.0.0.0"), ("[::]:8085:80", "::"), ("8085:80", None)],
)
def test_an_export_keeps_the_address(entry, host_ip):
    text, _ = export("compose", [project([entry]).stack.jobs[0].job])
    (service,) = yaml.safe_load(text)["services"].values()
    assert [port.get("host_ip") for port in service["ports"]] == [host_ip]
