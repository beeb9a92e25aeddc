"""DNS queries and responses in wire format."""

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


def instance(number: int, **kwargs: object) -> ProxiedInstance:
    fields = {"address": f"10.0.0.{number}", "port": 5000 + number, "index": number, **kwargs}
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


def reply(
    data: bytes, *, local_address: str = GATEWAY, seed: int = 1, stream: bool = False
) -> bytes:
    question = answers.read(data)
    if isinstance(question, bytes):
        return question
    shuffle = random.Random(seed).shuffle
    return answers.answer(question, DIRECTORY, local_address, shuffle, stream=stream)


def query(name: str, kind: str = "A", *, local_address: str = GATEWAY) -> dns.message.Message:
    """Return the response as parsed by dnspython."""
    query = dns.message.make_query(name, kind)
    response = dns.message.from_wire(reply(query.to_wire(), local_address=local_address))
    assert query.is_response(response)
    assert response.flags & dns.flags.AA
    assert len(response.authority) == (0 if response.answer else 1)
    return response


def lookup(name: str, kind: str = "A", *, local_address: str = GATEWAY) -> list[str]:
    response = query(name, kind, local_address=local_address)
    assert response.rcode() == dns.rcode.NOERROR
    return sorted(str(record) for rrset in response.answer for record in rrset)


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
        # An index resolves to its healthy instance, or to an unhealthy one if there is none.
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
def test_a_name_resolves_to_its_instances(name: str, addresses: list[str]) -> None:
    assert lookup(name) == addresses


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
def test_an_unknown_name_is_nxdomain(name: str) -> None:
    response = query(name)
    assert response.rcode() == dns.rcode.NXDOMAIN
    assert response.authority[0].rdtype == dns.rdatatype.SOA


def test_each_address_family_has_its_own_record_type() -> None:
    assert lookup("six.service.nomad", "AAAA") == ["fd00::6"]
    assert lookup("db.service.nomad", "AAAA") == []
    assert lookup("db.service.nomad", "MX") == []
    assert lookup("six.service.nomad", "ANY") == ["fd00::6"]


@pytest.mark.parametrize("name", ["db.service.nomad", "_db._tcp.service.nomad"])
def test_srv_targets_resolve(name: str) -> None:
    response = query(name, "SRV")
    assert {record.port for record in response.answer[0]} == {5000, 5001}
    additional = {rrset.name: str(rrset[0]) for rrset in response.additional}
    for record in response.answer[0]:
        assert lookup(str(record.target)) == [additional[record.target]]


def test_a_proxy_name_resolves_to_its_listen_address() -> None:
    (port,) = query("_web._tcp.proxy.nomad", "SRV").answer[0]
    assert port.port == 8080
    assert lookup(str(port.target)) == [GATEWAY]
    assert lookup("web.proxy.nomad", local_address="192.168.7.4") == []
    assert lookup("open.proxy.nomad", local_address="192.168.7.4") == ["192.168.7.4"]


def test_records_are_shuffled() -> None:
    wire = dns.message.make_query("db.service.nomad", "A").to_wire()
    responses = [dns.message.from_wire(reply(wire, seed=seed)) for seed in range(20)]
    assert {str(response.answer[0][0]) for response in responses} == {"10.0.0.0", "10.0.0.1"}


@pytest.mark.parametrize(("payload", "limit"), [(None, 512), (100, 512), (800, 800), (4096, 1232)])
@pytest.mark.parametrize("kind", ["A", "SRV"])
def test_a_large_udp_response_is_truncated(payload: int | None, limit: int, kind: str) -> None:
    query = dns.message.make_query("many.service.nomad", kind)
    if payload is not None:
        query.use_edns(0, payload=payload)
    request = query.to_wire()
    complete = dns.message.from_wire(reply(request, stream=True))
    assert len(complete.answer[0]) == answers.MAX_PLACES
    assert not complete.flags & dns.flags.TC
    part = reply(request)
    assert limit - 50 < len(part) <= limit
    response = dns.message.from_wire(part)
    assert response.flags & dns.flags.TC
    assert response.answer[0]
    assert (response.edns == 0) == (payload is not None)


def test_unsupported_queries_get_an_error_code() -> None:
    foreign = dns.message.make_query("example.org", "A").to_wire()
    question = answers.read(foreign)
    assert isinstance(question, Question)
    assert not answers.is_ours(question)
    other_class = dns.message.make_query("db.service.nomad", "TXT", rdclass="CH").to_wire()
    for request, code in (
        (foreign, dns.rcode.REFUSED),
        (other_class, dns.rcode.REFUSED),
        (foreign[:-3], dns.rcode.FORMERR),
        (foreign[:2] + b"\x28" + foreign[3:], dns.rcode.NOTIMP),
    ):
        response = reply(request)
        assert response[:2] == request[:2]
        assert response[3] & 0xF == code
    newer = dns.message.make_query("db.service.nomad", "A", use_edns=1)
    response = reply(newer.to_wire())
    assert dns.message.from_wire(response).rcode() == dns.rcode.BADVERS
    # Responding to a response could loop forever.
    assert reply(response) == b""


def test_arbitrary_bytes_get_a_valid_response_or_none() -> None:
    rng = random.Random(20)
    real = [
        dns.message.make_query(name, kind, use_edns=0, want_dnssec=True).to_wire()
        for name in ("db.service.nomad", "_db._tcp.service.nomad", "example.org")
        for kind in ("A", "SRV")
    ]
    for _ in range(4000):
        data = bytearray(rng.choice(real))
        for _ in range(rng.randrange(4)):
            data[rng.randrange(len(data))] = rng.randrange(256)
        if rng.random() < 0.3:
            data = data[: rng.randrange(len(data))]
        if rng.random() < 0.2:
            data = bytearray(rng.randbytes(rng.randrange(60)))
        response = reply(bytes(data))
        if response:
            assert response[:2] == data[:2]
            assert len(response) <= PAYLOAD
            assert dns.message.from_wire(response).flags & dns.flags.QR


# -- settings --------------------------------------------------------------------------------------------------


def test_listen_addresses_are_configurable() -> None:
    assert dns_settings({}, ()) == DnsSettings()
    assert dns_settings({"dns.enabled": "false"}, ()) is None
    options = {"dns.addresses": "127.0.0.1:5300, ::1, [::1]:54", "dns.forward": "10.0.0.2"}
    settings = dns_settings(options, ())
    assert settings is not None
    assert settings.listen == (("127.0.0.1", 5300), ("::1", 53), ("::1", 54))
    assert settings.forward == (("10.0.0.2", 53),)
    no_forwarding = dns_settings({"dns.forward": "none"}, ())
    assert no_forwarding is not None
    assert no_forwarding.forward is None
    served = with_gateways(DnsSettings(), ["127.0.0.1", GATEWAY])
    assert served.listen == ((GATEWAY, 53),)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"dns.enabled": "no"}, 'must be "true" or "false"'),
        ({"dns.addresses": "localhost"}, "'localhost': expected ADDRESS"),
        ({"dns.addresses": "127.0.0.1:0"}, "port between 1 and 65535"),
        ({"dns.addresses": "0.0.0.0"}, "list specific node addresses"),
        ({"dns.addresses": "127.0.0.1:4646"}, "port 4646, which the agent already uses"),
        ({"dns.forward": "no"}, "'no': expected ADDRESS"),
    ],
)
def test_invalid_settings_are_rejected(options: dict[str, str], message: str) -> None:
    with pytest.raises(ValueError, match=message):
        dns_settings(options, (4646,))


def test_a_service_on_the_same_port_takes_precedence() -> None:
    coredns = ProxiedService(namespace="default", name="coredns", port=53, protocol="udp")
    settings = DnsSettings(listen=((GATEWAY, 53),))
    table = Table(services=[coredns], addresses=(GATEWAY,), dns=settings)
    assert len(listeners(table)) == 1
    assert [listener.protocol for listener in name_listeners(table)] == ["tcp"]


@pytest.mark.parametrize("edns", [-1, 0])
def test_a_server_failure_has_an_opt_record_if_the_question_had_one(edns: int) -> None:
    query = dns.message.make_query("example.org", "A", use_edns=edns)
    response = dns.message.from_wire(refusal(query.to_wire(), SERVER_FAILURE))
    assert query.is_response(response)
    assert (response.rcode(), response.edns) == (dns.rcode.SERVFAIL, edns)


def test_a_question_with_two_opt_records_is_a_format_error() -> None:
    single = dns.message.make_query("db.service.nomad", "A", use_edns=0).to_wire()
    twice = single[:11] + b"\x02" + single[12:] + single[-11:]
    response = dns.message.from_wire(reply(twice))
    assert (response.rcode(), response.edns, len(response.question)) == (dns.rcode.FORMERR, 0, 1)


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
