"""Names and the answers that they get, as messages."""

from __future__ import annotations

import random

import dns.flags
import dns.message
import dns.name
import dns.rcode
import dns.rdatatype
import pytest

from nomadpy.agent.dns import answers
from nomadpy.agent.dns.directory import Directory
from nomadpy.agent.dns.messages import PAYLOAD, SERVER_FAILURE, Question, refusal
from nomadpy.agent.dns.settings import DnsSettings, dns_settings, with_gateways
from nomadpy.agent.proxy import listen_addresses
from nomadpy.agent.proxy.table import Table, listeners, name_listeners
from nomadpy.models.nodes.proxy import ProxiedInstance, ProxiedService

GATEWAY = "172.26.64.1"


def instance(number: int, **more: object) -> ProxiedInstance:
    fields = {"address": f"10.0.0.{number}", "port": 5000 + number, "index": number, **more}
    return ProxiedInstance(id=str(number), **fields)  # type: ignore[arg-type]


def service(name: str, *instances: ProxiedInstance, namespace: str = "default") -> ProxiedService:
    return ProxiedService(namespace=namespace, name=name, instances=list(instances))


DIRECTORY = Directory(
    [
        service(
            "db",
            instance(0, tags=["Primary"]),
            instance(1),
            instance(2, failing=True),
            instance(3, index=1, failing=True),
        ),
        service("starting", instance(0, failing=True)),
        service("Six", instance(0, address="fd00::6")),
        service("db", instance(7), namespace="team"),
        service("team", instance(8, tags=["db", "spare"])),
        service("many", *(instance(n, address=f"10.1.{n // 250}.{n % 250}") for n in range(900))),
    ],
    [
        ProxiedService(namespace="default", name="web", port=8080),
        ProxiedService(namespace="default", name="open", port=8081, publish=True),
        ProxiedService(namespace="default", name="named", host_names=["www.example.org"]),
    ],
    [GATEWAY],
)


def reply(data: bytes, *, came_to: str = GATEWAY, seed: int = 1, stream: bool = False) -> bytes:
    question = answers.read(data)
    if isinstance(question, bytes):
        return question
    shuffle = random.Random(seed).shuffle
    return answers.answer(question, DIRECTORY, came_to, shuffle, stream=stream)


def ask(name: str, kind: str = "A", *, came_to: str = GATEWAY) -> dns.message.Message:
    """The answer as another implementation reads it."""
    query = dns.message.make_query(name, kind)
    found = dns.message.from_wire(reply(query.to_wire(), came_to=came_to))
    assert query.is_response(found)
    assert found.flags & dns.flags.AA
    assert len(found.authority) == (0 if found.answer else 1)
    return found


def told(name: str, kind: str = "A", *, came_to: str = GATEWAY) -> list[str]:
    found = ask(name, kind, came_to=came_to)
    assert found.rcode() == dns.rcode.NOERROR
    return sorted(str(one) for rrset in found.answer for one in rrset)


@pytest.mark.parametrize(
    ("name", "addresses"),
    [
        ("db.service.nomad", ["10.0.0.0", "10.0.0.1"]),
        ("DB.Service.NOMAD", ["10.0.0.0", "10.0.0.1"]),
        ("db.default.service.nomad", ["10.0.0.0", "10.0.0.1"]),
        ("db.team.service.nomad", ["10.0.0.7"]),
        ("primary.db.service.nomad", ["10.0.0.0"]),
        ("primary.db.default.service.nomad", ["10.0.0.0"]),
        ("0.db.service.nomad", ["10.0.0.0"]),
        # The healthy one of two with an index, else one that is not healthy yet.
        ("1.db.service.nomad", ["10.0.0.1"]),
        ("2.db.service.nomad", ["10.0.0.2"]),
        ("7.db.team.service.nomad", ["10.0.0.7"]),
        ("starting.service.nomad", []),
        ("six.service.nomad", []),
        # Names below them exist.
        ("service.nomad", []),
        ("_tcp.service.nomad", []),
        ("_tcp.team.service.nomad", []),
        ("_db._tcp.service.nomad", []),
        ("0a000007.addr.nomad", ["10.0.0.7"]),
        ("web.proxy.nomad", [GATEWAY]),
    ],
)
def test_a_name_stands_for_its_instances(name: str, addresses: list[str]) -> None:
    assert told(name) == addresses


@pytest.mark.parametrize(
    "name",
    [
        "cache.service.nomad",
        "cache.team.service.nomad",
        "spare.team.service.nomad",
        "replica.db.service.nomad",
        "9.db.service.nomad",
        "0.0.db.team.service.nomad",
        "_cache._tcp.service.nomad",
        "_tcp.nowhere.service.nomad",
        "7f000001.addr.nomad",
        "db.proxy.nomad",
        "named.proxy.nomad",
    ],
)
def test_a_name_that_nothing_has_does_not_exist(name: str) -> None:
    found = ask(name)
    assert found.rcode() == dns.rcode.NXDOMAIN
    assert found.authority[0].rdtype == dns.rdatatype.SOA


def test_addresses_of_the_other_family_have_their_own_type() -> None:
    assert told("six.service.nomad", "AAAA") == ["fd00::6"]
    assert told("db.service.nomad", "AAAA") == []
    assert told("db.service.nomad", "MX") == []
    assert told("six.service.nomad", "ANY") == ["fd00::6"]


@pytest.mark.parametrize("name", ["db.service.nomad", "_db._tcp.service.nomad"])
def test_ports_come_with_targets_that_resolve(name: str) -> None:
    found = ask(name, "SRV")
    assert {one.port for one in found.answer[0]} == {5000, 5001}
    beside = {rrset.name: str(rrset[0]) for rrset in found.additional}
    for one in found.answer[0]:
        assert told(str(one.target)) == [beside[one.target]]


def test_a_proxy_is_named_where_it_listens() -> None:
    (port,) = ask("_web._tcp.proxy.nomad", "SRV").answer[0]
    assert port.port == 8080
    assert told(str(port.target)) == [GATEWAY]
    assert told("web.proxy.nomad", came_to="192.168.7.4") == []
    assert told("open.proxy.nomad", came_to="192.168.7.4") == ["192.168.7.4"]


def test_instances_come_in_any_order() -> None:
    wire = dns.message.make_query("db.service.nomad", "A").to_wire()
    found = [dns.message.from_wire(reply(wire, seed=seed)) for seed in range(20)]
    assert {str(one.answer[0][0]) for one in found} == {"10.0.0.0", "10.0.0.1"}


@pytest.mark.parametrize(("payload", "limit"), [(None, 512), (100, 512), (800, 800), (4096, 1232)])
@pytest.mark.parametrize("kind", ["A", "SRV"])
def test_a_datagram_has_what_fits_and_says_that_there_is_more(
    payload: int | None, limit: int, kind: str
) -> None:
    query = dns.message.make_query("many.service.nomad", kind)
    if payload is not None:
        query.use_edns(0, payload=payload)
    asked = query.to_wire()
    whole = dns.message.from_wire(reply(asked, stream=True))
    assert len(whole.answer[0]) == answers.MAX_PLACES
    assert not whole.flags & dns.flags.TC
    part = reply(asked)
    assert limit - 50 < len(part) <= limit
    found = dns.message.from_wire(part)
    assert found.flags & dns.flags.TC
    assert found.answer[0]
    assert (found.edns == 0) == (payload is not None)


def test_what_is_not_asked_for_our_names_is_refused() -> None:
    foreign = dns.message.make_query("example.org", "A").to_wire()
    question = answers.read(foreign)
    assert isinstance(question, Question)
    assert not answers.is_ours(question)
    other_class = dns.message.make_query("db.service.nomad", "TXT", rdclass="CH").to_wire()
    for asked, code in (
        (foreign, dns.rcode.REFUSED),
        (other_class, dns.rcode.REFUSED),
        (foreign[:-3], dns.rcode.FORMERR),
        (foreign[:2] + b"\x28" + foreign[3:], dns.rcode.NOTIMP),
    ):
        found = reply(asked)
        assert found[:2] == asked[:2]
        assert found[3] & 0xF == code
    newer = dns.message.make_query("db.service.nomad", "A", use_edns=1)
    found = reply(newer.to_wire())
    assert dns.message.from_wire(found).rcode() == dns.rcode.BADVERS
    # An answer to an answer could go on for ever.
    assert reply(found) == b""


def test_any_bytes_get_a_good_answer_or_none() -> None:
    chance = random.Random(20)
    real = [
        dns.message.make_query(name, kind, use_edns=0, want_dnssec=True).to_wire()
        for name in ("db.service.nomad", "_db._tcp.service.nomad", "example.org")
        for kind in ("A", "SRV")
    ]
    for _ in range(4000):
        data = bytearray(chance.choice(real))
        for _ in range(chance.randrange(4)):
            data[chance.randrange(len(data))] = chance.randrange(256)
        if chance.random() < 0.3:
            data = data[: chance.randrange(len(data))]
        if chance.random() < 0.2:
            data = bytearray(chance.randbytes(chance.randrange(60)))
        found = reply(bytes(data))
        if found:
            assert found[:2] == data[:2]
            assert len(found) <= PAYLOAD
            assert dns.message.from_wire(found).flags & dns.flags.QR


# -- settings --------------------------------------------------------------------------------------------------


def test_an_operator_says_where_names_are_answered() -> None:
    assert dns_settings({}, ()) == DnsSettings()
    assert dns_settings({"dns.enabled": "false"}, ()) is None
    options = {"dns.addresses": "127.0.0.1:5300, ::1, [::1]:54", "dns.forward": "10.0.0.2"}
    found = dns_settings(options, ())
    assert found is not None
    assert found.listen == (("127.0.0.1", 5300), ("::1", 53), ("::1", 54))
    assert found.forward == (("10.0.0.2", 53),)
    refusing = dns_settings({"dns.forward": "none"}, ())
    assert refusing is not None
    assert refusing.forward is None
    served = with_gateways(DnsSettings(), ["127.0.0.1", GATEWAY])
    assert served.listen == ((GATEWAY, 53),)


@pytest.mark.parametrize(
    ("options", "fault"),
    [
        ({"dns.enabled": "no"}, 'write "true" or "false"'),
        ({"dns.addresses": "localhost"}, "'localhost': expected ADDRESS"),
        ({"dns.addresses": "127.0.0.1:0"}, "must be between 1 and 65535"),
        ({"dns.addresses": "0.0.0.0"}, "list specific node addresses"),
        ({"dns.addresses": "127.0.0.1:4646"}, "port 4646, which the agent already uses"),
        ({"dns.forward": "no"}, "'no': expected ADDRESS"),
    ],
)
def test_settings_without_a_meaning_are_refused(options: dict[str, str], fault: str) -> None:
    with pytest.raises(ValueError, match=fault):
        dns_settings(options, (4646,))


def test_a_service_with_the_same_port_has_it() -> None:
    mine = ProxiedService(namespace="default", name="coredns", port=53, protocol="udp")
    settings = DnsSettings(listen=((GATEWAY, 53),))
    table = Table(services=[mine], addresses=(GATEWAY,), dns=settings)
    assert len(listeners(table)) == 1
    assert [one.protocol for one in name_listeners(table)] == ["tcp"]


@pytest.mark.parametrize("edns", [-1, 0])
def test_a_server_failure_has_an_opt_record_if_the_question_had_one(edns: int) -> None:
    query = dns.message.make_query("example.org", "A", use_edns=edns)
    found = dns.message.from_wire(refusal(query.to_wire(), SERVER_FAILURE))
    assert query.is_response(found)
    assert (found.rcode(), found.edns) == (dns.rcode.SERVFAIL, edns)


def test_a_question_with_two_opt_records_is_a_format_error() -> None:
    once = dns.message.make_query("db.service.nomad", "A", use_edns=0).to_wire()
    twice = once[:11] + b"\x02" + once[12:] + once[-11:]
    found = dns.message.from_wire(reply(twice))
    assert (found.rcode(), found.edns, len(found.question)) == (dns.rcode.FORMERR, 0, 1)


@pytest.mark.parametrize("publish", [True, False])
@pytest.mark.parametrize(("resolver", "on_loopback"), [("127.0.0.53", True), ("127.0.0.1", False)])
def test_a_service_on_port_53_replaces_neither_cluster_dns_nor_the_hosts_resolver(
    resolver, on_loopback, publish, tmp_path, monkeypatch
) -> None:
    (tmp_path / "resolv.conf").write_text(f"nameserver {resolver}\n")
    monkeypatch.setattr(listen_addresses, "RESOLV_CONF", tmp_path / "resolv.conf")
    table = Table(
        services=[ProxiedService(namespace="default", name="dns", port=53, publish=publish)],
        addresses=("127.0.0.1", GATEWAY),
        dns_port_addresses=listen_addresses.dns_port_addresses([GATEWAY]),
    )
    addresses = {listener.address for listener in listeners(table)}
    assert addresses.isdisjoint([GATEWAY, "0.0.0.0"])
    assert ("127.0.0.1" in addresses) == on_loopback
