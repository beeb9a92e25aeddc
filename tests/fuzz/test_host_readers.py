"""Seeded fuzzing of the code that reads the kernel's tables, lease files and other programs' output.

The kernel's formats are fixed, so those tests vary what users control: names, addresses and rules.
"""

import asyncio
import contextlib
import ipaddress
import os
import random
import socket
import subprocess
import sys
import threading

import pytest

from nomadpy.agent.fencing import lease_file
from nomadpy.agent.host_firewall import nftables
from nomadpy.agent.host_firewall.access import Access
from nomadpy.agent.overlay.host import OverlayError, routes, run
from nomadpy.agent.services.listeners import listeners_of
from nomadpy.chaos.experiment import ledger as chaos_ledger
from nomadpy.doctor.connectivity import _default_gateway
from tests.support.mutations import mutations
from tests.support.network_namespaces import own_network

pytestmark = pytest.mark.real_time

MATCHES = [
    "",
    "ct state { new, established }",
    "ct state & (new | related) != 0",
    "ct count over 5",
    "meta l4proto { 1-5, tcp }",
    "meta l4proto . th dport { tcp . 22 }",
    "meta mark & 1 == 1",
    "ip saddr @blocked",
    "add @blocked { ip saddr }",
    "fib daddr type local",
    "@nh,8,8 1",
    'iifname "é*"',
    "limit rate 1/second",
    "counter",
]
VERDICTS = [
    "accept",
    "drop",
    "reject",
    "return",
    "jump last",
    "goto last",
    "jump { counter; drop; }",
    "ct state vmap { new : jump last }",
]
COMMENTS = [b"a", b"\\", b"\t{", "é".encode(), b"caf\xe9"]
MOUNTS = r"""
import os, random, subprocess, sys
from nomadpy.agent.alloc_dir.mount_table import MountTable

rng, points = random.Random(1), []
for number in range(20):
    name = "".join(rng.choices([*" \t\n\r\\#-é\udcff\u2028", "\\040", " (deleted)x"], k=5))
    points.insert(0, f"{sys.argv[1]}/{number}{name}")
    os.mkdir(points[0])
    subprocess.run(["mount", "--no-mtab", "--bind", points[0], points[0]], check=True)
table = MountTable()
assert table.points_below(sys.argv[1]) == points
assert all(table.locate(point).path.endswith(os.path.basename(point)) for point in points)
"""


def load_rules(rules):
    script = b"""flush ruleset
table inet site {
  set blocked { type ipv4_addr; flags dynamic; }
  chain last { reject; }
  chain input { type filter hook input priority 0; policy drop; %s; }
}"""
    subprocess.run(["nft", "-f", "-"], input=script % b"; ".join(rules), check=True)


def planned_edit():
    (table,) = nftables.read(())
    access = Access(bridges=("nomad",), ports=frozenset({("tcp", 80)}))
    return table, table.plan("a", nftables.exceptions(table, access))


@pytest.mark.parametrize("comment", COMMENTS)
def test_exceptions_are_added_once_to_random_nftables_rules(comment):
    rng = random.Random(comment)
    with own_network():
        for _ in range(4):
            rules = [f"{match} {rng.choice(VERDICTS)}" for match in rng.sample(MATCHES, 6)]
            load_rules([b'%s comment "%s"' % (rule.encode(), comment) for rule in rules])
            table, edit = planned_edit()
            assert edit.new_jumps, rules
            nftables.apply(table, edit)
            assert not planned_edit()[1], rules


def test_unexpected_nftables_json_is_read_or_rejected(monkeypatch):
    with own_network():
        load_rules([b"meta l4proto { tcp, udp } jump last"])
        listing = run("nft", "--json", "list", "ruleset").replace(" ", "")
    for text in ("null", "{}", '{"nftables": [1]}', *mutations(listing)):
        monkeypatch.setattr(nftables, "run", lambda *_, text=text: text)
        with contextlib.suppress(OverlayError):
            for table in nftables.read(()):
                table.plan("a", {"input": ["accept"]})


def test_random_listeners_are_read_from_proc():
    rng, expected = random.Random(1), []
    with own_network(), contextlib.ExitStack() as stack:
        run("sysctl", "net.ipv4.ip_nonlocal_bind=1", "net.ipv6.ip_nonlocal_bind=1")
        for family, size in [(socket.AF_INET, 3), (socket.AF_INET6, 15)] * 100:
            address = str(ipaddress.ip_address(b"\x0a" + rng.randbytes(size)))
            expected.append((port := rng.randint(1, 65535), address))
            stack.enter_context(socket.create_server((address, port), family=family))
        listeners = listeners_of([threading.get_native_id()], has_own_network=True)
    assert sorted(listeners) == sorted(expected)


@pytest.mark.parametrize("device", ["eth0", "00000000", "a\udcff", "\u2028\x1c"])
def test_the_default_gateway_is_found_among_other_routes(device):
    gateway = f"192.0.2.{random.Random(ascii(device)).randint(3, 254)}"
    with own_network():
        run("ip", "link", "add", device, "up", "type", "bridge")
        run("ip", "address", "add", "192.0.2.1/24", "dev", device)
        run("ip", "route", "add", "default", "via", gateway)
        # A VPN client adds this route.
        run("ip", "route", "add", "0.0.0.0/1", "via", "192.0.2.2")
        assert _default_gateway(threading.get_native_id()) == gateway
        assert {str(network) for _, network in routes()} == {
            "0.0.0.0/0",
            "0.0.0.0/1",
            "192.0.2.0/24",
        }


def test_mount_points_with_random_names_are_read_from_proc(tmp_path):
    subprocess.run(["unshare", "--mount", sys.executable, "-c", MOUNTS, tmp_path], check=True)


def test_a_damaged_or_torn_lease_file_never_yields_another_deadline(tmp_path):
    rng, path = random.Random(1), tmp_path / "lease"
    with path.open("w+b") as file:
        written = {}
        for deadline in ((100.1, 105.1), (110.7, 115.7)):
            lease_file.write(file.fileno(), *deadline)
            written[path.read_bytes()] = deadline
        old, new = written
        for at in range(len(old) + 1):
            damaged = [old[:at] + rng.randbytes(1) + old[at + 1 :] for _ in range(30)]
            for content in (old[:at], new[:at] + old[at:], bytes(at), b"\xff" * at, *damaged):
                file.truncate(os.pwrite(file.fileno(), content, 0))
                assert lease_file.read(file.fileno()) == written.get(content[: len(old)])


def test_the_output_of_verify_is_read_in_full_or_rejected(monkeypatch):
    ledger = chaos_ledger.CommandLedger("", "", first_id=1, timeout_s=1, verify_timeout_s=1)

    def read(output):
        monkeypatch.setattr(chaos_ledger, "run_command", lambda *_, **__: asyncio.sleep(0, output))
        return asyncio.run(ledger._read(quiet=True))

    sample = " 17\r\n\r\n18 \n17"
    assert read(sample.encode("utf-8-sig")) == [17, 18, 17]
    for text in mutations(sample):
        for encoding in ("utf-8-sig", "latin-1", "utf-16"):
            with contextlib.suppress(chaos_ledger.CommandError):
                assert read(text.encode(encoding)) == [int(word) for word in text.split()]
