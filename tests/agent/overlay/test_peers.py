"""The node's copy of the subnet table, and the tunnel that it chooses for each peer."""

import base64
from types import SimpleNamespace

from msgspec.structs import replace

from nomadpy.agent.overlay import keys, plan
from nomadpy.agent.overlay.membership import VXLAN, WIREGUARD, Member
from nomadpy.agent.overlay.peers import Journal, PeerTable
from nomadpy.models.calls import NetworkChanges
from nomadpy.models.network.overlay import ClusterNetwork, Endpoint, NodeSubnet

BOTH = Member(config=ClusterNetwork(), subnet="10.160.0.0/24", tunnels=(WIREGUARD, VXLAN), mtu=1420)


def row(number, key="", **fields):
    endpoint = Endpoint(address="192.0.2.1", public_key=key, vxlan=True)
    return NodeSubnet(
        subnet=f"10.160.{number}.0/24", node_id=f"n{number}", endpoint=endpoint, **fields
    )


def test_the_journal_is_rewritten_rarely_and_survives_a_torn_write(tmp_path):
    path, table, rewrites = tmp_path / "subnets.jsonl", PeerTable(), 0
    journal = Journal(path)
    for index in range(1, 501):
        state = "retired" if index % 7 == 0 else "active"
        update = NetworkChanges(index=index, subnets=[row(index % 200, state=state)])
        table.apply(update)
        journal.record(update, table)
        rewrites += path.read_bytes().count(b"\n") == 1
    assert 1 < rewrites < 6
    path.write_bytes(path.read_bytes() + b'{"index": 501, "sub')
    assert Journal(path).load().whole() == table.whole()


def test_a_complete_update_removes_the_peers_that_it_does_not_list():
    table = PeerTable()
    table.apply(NetworkChanges(index=1, subnets=[row(1), row(2)]))
    assert table.apply(NetworkChanges(index=2, subnets=[row(2)], complete=True)) == [(row(1), None)]
    assert table.of_node("n1") is None


def test_vxlan_is_used_only_with_consent_and_only_to_peers_without_wireguard():
    assert plan.tunnel_to(BOTH, row(1, "key")) == WIREGUARD
    assert plan.tunnel_to(BOTH, row(1)) == VXLAN
    assert plan.tunnel_to(replace(BOTH, tunnels=(WIREGUARD,)), row(1)) == ""
    assert plan.batch_for(BOTH, [(None, row(1, "key"))], keepalive=True).nft == []


def test_a_rotated_key_replaces_the_old_one_and_an_unchanged_peer_keeps_its_learned_endpoint():
    rotated = plan.batch_for(BOTH, [(row(1, "old"), row(1, "new"))], keepalive=True).wg
    assert rotated == [
        "peer old remove",
        "peer new allowed-ips 10.160.1.0/24 endpoint 192.0.2.1:4650 persistent-keepalive 25",
    ]
    [renamed] = plan.batch_for(BOTH, [(row(1, "k"), row(1, "k", node_name="x"))], keepalive=True).wg
    assert "endpoint" not in renamed


def test_a_private_key_is_clamped_and_has_the_public_key_from_rfc_7748():
    secret = bytes.fromhex("77076d0a7318a57d3c16c17251b26645df4c2f87ebc0992ab177fba51db92c2a")
    key = keys.generate(SimpleNamespace(token_bytes=lambda _: secret), 0)
    assert base64.b64decode(key.private) == b"\x70" + secret[1:-1] + b"\x6a"
    assert base64.b64decode(key.public).hex().startswith("8520f0098930a754748b7ddcb43ef75a")


def test_vxlan_joins_only_addresses_of_one_family():
    ipv6_member = replace(BOTH, is_ipv6=True)
    ipv6_peer = replace(row(1), endpoint=Endpoint(address="2001:db8::1"))
    assert plan.tunnel_to(ipv6_member, ipv6_peer) == VXLAN
    assert plan.tunnel_to(ipv6_member, row(1)) == plan.tunnel_to(BOTH, ipv6_peer) == ""
    assert plan.tunnel_to(ipv6_member, row(1, "key")) == WIREGUARD
    # RFC 7348: the outer Ethernet header aside, 40 bytes of IPv6, 8 of UDP, 8 of VXLAN and 14 of the inner Ethernet header.
    assert plan.overhead([VXLAN], is_ipv6=True) == 70
