"""The wire's packet transformations and, as root, real traffic between hosts."""

import contextlib
import itertools
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from jepsen_style import undo
from jepsen_style.fixtures.tun_network import KIT, Wire
from jepsen_style.undo import UndoList

from nomadpy.faults.packets.corruption import checksum, with_bit_flipped, with_payload_forged
from nomadpy.faults.packets.links import QUEUE_S, Counters, Line, Link, both, laid_over
from nomadpy.runtime.entropy import SeededEntropy

needs_wire = pytest.mark.failif(Wire.missing() != "", reason=Wire.missing())

shares = st.floats(0, 1)
links = st.builds(
    Link,
    cut=st.booleans(),
    loss=shares,
    delay_ms=st.floats(0, 100),
    jitter_ms=st.floats(0, 100),
    reorder=shares,
    duplicate=shares,
    corrupt=shares,
    forge=shares,
    rate_kbit=st.sampled_from([0, 64, 1000]),
)


def tcp(payload: bytes) -> bytes:
    """Return an IPv4 TCP packet with a valid checksum."""
    total = 40 + len(payload)
    ip = bytes((0x45, 0)) + total.to_bytes(2, "big") + bytes((0, 1, 0x40, 0, 64, 6, 0, 0))
    ip += bytes((10, 77, 0, 1, 10, 77, 0, 2))
    segment = bytes((1, 2, 3, 4)) + bytes(8) + bytes((0x50, 0x18, 0xFF, 0xFF, 0, 0, 0, 0)) + payload
    fits = checksum(ip + segment).to_bytes(2, "big")
    return ip + segment[:16] + fits + segment[18:]


def line(link: Link, seed: int = 0) -> tuple[Line, Counters]:
    """Return a line with the link's faults, and its counters."""
    counters = Counters()
    return Line(link, SeededEntropy(seed), counters), counters


# -- packets ----------------------------------------------------------------------------------------------------


@given(payload=st.binary(max_size=200))
def test_checksum_of_a_valid_packet_is_zero(payload: bytes) -> None:
    assert checksum(tcp(payload)) == 0


@given(payload=st.binary(max_size=200), seed=st.integers())
def test_checksum_detects_a_single_flipped_bit(payload: bytes, seed: int) -> None:
    packet = tcp(payload)
    changed = with_bit_flipped(packet, SeededEntropy(seed))
    assert differing_bits(packet, changed) == 1
    assert changed[:20] == packet[:20]
    assert checksum(changed) != 0


@given(payload=st.binary(min_size=1, max_size=200), seed=st.integers())
def test_forged_payload_differs_by_one_bit_with_a_valid_checksum(payload: bytes, seed: int) -> None:
    packet = tcp(payload)
    changed = with_payload_forged(packet, SeededEntropy(seed))
    assert differing_bits(packet[40:], changed[40:]) == 1
    assert changed[:36] == packet[:36]
    assert checksum(changed) == 0


def test_empty_payload_is_not_forged() -> None:
    acknowledgement = tcp(b"")
    assert with_payload_forged(acknowledgement, SeededEntropy(1)) == acknowledgement
    icmp = bytearray(tcp(b"ping"))
    icmp[9] = 1
    assert with_payload_forged(bytes(icmp), SeededEntropy(1)) == bytes(icmp)
    fragment = bytearray(tcp(b"rest"))
    fragment[6:8] = (0x20).to_bytes(2, "big")
    assert with_payload_forged(bytes(fragment), SeededEntropy(1)) == bytes(fragment)


def differing_bits(first: bytes, other: bytes) -> int:
    """How many bits two packets of one length differ in."""
    assert len(first) == len(other)
    return sum((a ^ b).bit_count() for a, b in zip(first, other, strict=True))


# -- links ------------------------------------------------------------------------------------------------------


@given(link=links, seed=st.integers(0, 9), count=st.integers(1, 30))
def test_one_seed_has_one_outcome_and_nothing_arrives_before_it_was_sent(
    link: Link, seed: int, count: int
) -> None:
    packets = [tcp(bytes([n]) * 50) for n in range(count)]
    first, second = line(link, seed)[0], line(link, seed)[0]
    for number, packet in enumerate(packets):
        now = number / 100
        arrived = first.arrivals(packet, now)
        assert arrived == second.arrivals(packet, now)
        assert len(arrived) <= (0 if link.cut else 2)
        assert all(timestamp >= now for timestamp, _ in arrived)


@pytest.mark.slow
@given(link=links, seed=st.integers(0, 9))
def test_packets_stay_ordered_unless_reordering_is_enabled(link: Link, seed: int) -> None:
    quiet = Link(
        loss=link.loss,
        delay_ms=link.delay_ms,
        jitter_ms=link.jitter_ms,
        duplicate=link.duplicate,
        rate_kbit=link.rate_kbit,
    )
    slow = line(quiet, seed)[0]
    moments = [m for n in range(50) for m, _ in slow.arrivals(tcp(b"x" * 100), n / 1000)]
    assert moments == sorted(moments)


def test_a_reordered_packet_is_passed_by_later_ones() -> None:
    held, counters = line(Link(reorder=0.3, hold_ms=20))
    moments = [held.arrivals(tcp(b"x"), n / 1000)[0][0] for n in range(200)]
    assert moments != sorted(moments)
    assert 30 < counters.reordered < 90


def test_fault_rates_match_the_configuration() -> None:
    lossy, counters = line(Link(loss=0.2, duplicate=0.1))
    arrived = [len(lossy.arrivals(tcp(b"x"), 0.0)) for _ in range(2000)]
    assert 300 < counters.dropped < 500
    assert arrived.count(0) == counters.dropped
    assert arrived.count(2) == counters.duplicated > 100


def test_a_slow_link_passes_its_rate_and_drops_what_would_wait_too_long() -> None:
    slow, counters = line(Link(rate_kbit=64))
    moments = [m for _ in range(100) for m, _ in slow.arrivals(tcp(b"x" * 960), 0.0)]
    assert moments[0] == pytest.approx(0.125)
    assert all(b - a == pytest.approx(0.125) for a, b in itertools.pairwise(moments))
    assert moments[-1] <= QUEUE_S + 0.126
    assert counters.dropped == 100 - len(moments)


def test_layers_combine_using_the_worst_of_each_fault() -> None:
    slow, lossy = Link(delay_ms=50, rate_kbit=64), Link(loss=0.5, rate_kbit=1000)
    assert both(slow, lossy) == Link(delay_ms=50, loss=0.5, rate_kbit=64)
    merged = laid_over([{(1, 2): slow}, {(1, 2): Link(cut=True), (2, 1): lossy}])
    assert merged == {(1, 2): both(slow, Link(cut=True)), (2, 1): lossy}


# -- hosts ------------------------------------------------------------------------------------------------------

ECHO = """
import socket, sys
s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
s.bind((sys.argv[1], 7))
print("ready", flush=True)
while True:
    data, sender = s.recvfrom(2000)
    s.sendto(data, sender)
"""

CLIENT_SCRIPT = """
import socket, sys, time
s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
s.settimeout(0.5)
s.connect((sys.argv[1], 7))
back, late, count = 0, 0.0, int(sys.argv[2])
for n in range(count):
    began = time.monotonic()
    s.send(str(n).encode() + b"x" * 50)
    try:
        while not s.recv(2000).startswith(str(n).encode() + b"x"):
            pass
    except TimeoutError:
        continue
    back += 1
    late = max(late, time.monotonic() - began)
print(back, late)
"""


@contextlib.contextmanager
def wire(directory: Path, *names: str) -> Iterator[Wire]:
    """A wire whose every host echoes datagrams."""
    notes = UndoList(directory / "notes")
    network = Wire(directory, notes)
    echoes = []
    try:
        network.connect(names)
        for name in names:
            command = [*network.inside(name), sys.executable, "-c", ECHO, network.address(name)]
            echo = subprocess.Popen(command, stdout=subprocess.PIPE)
            echoes.append(echo)
            assert echo.stdout is not None
            assert echo.stdout.readline() == b"ready\n"
        yield network
    finally:
        for echo in echoes:
            echo.kill()
            echo.wait()
            assert echo.stdout is not None
            echo.stdout.close()
        network.down()
        notes.undo_all()


def send_datagrams(wire: Wire, sender: str, receiver: str, count: int = 5) -> tuple[int, float]:
    """Send datagrams between hosts (KIT is this one). Return the reply count and the longest round trip in seconds."""
    inside = [] if sender == KIT else wire.inside(sender)
    command = [*inside, sys.executable, "-c", CLIENT_SCRIPT, wire.address(receiver), str(count)]
    replies, late = subprocess.run(
        command, capture_output=True, text=True, check=True
    ).stdout.split()
    return int(replies), float(late)


@needs_wire
@pytest.mark.real_time
def test_link_faults_are_one_way_and_last_until_healed(
    tmp_path: Path,
) -> None:
    with wire(tmp_path, "a", "b", "c") as network:
        assert send_datagrams(network, "a", "b")[0] == 5
        assert send_datagrams(network, KIT, "c")[0] == 5
        network.cut([("b", "a")])
        assert send_datagrams(network, "a", "b", 2)[0] == 0
        assert send_datagrams(network, "a", "c")[0] == 5
        network.lay("slow", {("c", "a"): Link(delay_ms=80)})
        replies, late = send_datagrams(network, "a", "c")
        assert replies == 5
        assert late >= 0.08
        network.mend()
        assert send_datagrams(network, "a", "b")[0] == 5
        assert send_datagrams(network, "a", "c")[1] >= 0.08
        network.lay("lossy", {("a", "b"): Link(loss=1.0), ("a", "c"): Link(corrupt=1.0)}, seed="7")
        assert send_datagrams(network, "a", "b", 1)[0] == 0
        assert (
            send_datagrams(network, "a", "c", 1)[0] == 0
        )  # the receiver's kernel saw the checksum
        network.lay("lossy", {("a", "b"): Link(duplicate=1.0)})
        assert send_datagrams(network, "a", "b")[0] == 5
        network.heal()
        assert send_datagrams(network, "a", "c")[0] == 5
        counted = network.counters()
        assert counted.dropped >= 3
        assert counted.delayed >= 10
        assert counted.corrupted == 1
        # A second echo that comes after the sender has ended is answered by its kernel, over the same link.
        assert counted.duplicated >= 5
        assert counted.passed > 60


@needs_wire
@pytest.mark.real_time
def test_receiver_accepts_a_forged_payload(tmp_path: Path) -> None:
    with wire(tmp_path, "a", "b") as network:
        network.lay("forged", {(KIT, "a"): Link(forge=1.0)})
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
            sender.settimeout(10)
            sender.sendto(bytes(100), (network.address("a"), 7))
            assert differing_bits(sender.recv(200), bytes(100)) == 1


@needs_wire
@pytest.mark.real_time
def test_nothing_is_left_after_the_wire_is_torn_down(tmp_path: Path) -> None:
    with wire(tmp_path, "a", "b") as network:
        host, kit = (
            Path("/run/netns") / network.namespace("a"),
            Path("/sys/class/net") / network.device,
        )
        assert host.exists()
        assert kit.exists()
    assert not host.exists()
    assert not kit.exists()
    with pytest.raises(RuntimeError, match="the packet forwarder is not running"):
        network.counters()


@needs_wire
@pytest.mark.real_time
def test_heal_removes_the_wire_of_a_kit_that_was_killed(tmp_path: Path) -> None:
    kit = """
import sys
from pathlib import Path
sys.path.insert(0, sys.argv[2])
from jepsen_style.fixtures.tun_network import Wire
from jepsen_style.undo import UndoList
made = Wire(Path(sys.argv[1]), UndoList(Path(sys.argv[1])))
made.connect(["a", "b"])
print(made.namespace("a"), made.device, flush=True)
sys.stdin.read()
"""
    directory = str(Path(undo.__file__).parents[1])
    killed = subprocess.Popen(
        [sys.executable, "-c", kit, str(tmp_path / "notes"), directory],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    assert killed.stdout is not None
    host, device = killed.stdout.readline().split()
    link = Path("/sys/class/net") / device
    assert link.exists()
    os.kill(killed.pid, signal.SIGKILL)
    killed.communicate()
    deadline = time.monotonic() + 30
    while link.exists():
        assert time.monotonic() < deadline, "the forwarding process outlives the kit"
        time.sleep(0.02)
    assert len(undo.heal(tmp_path / "notes")) == 2
    assert not (Path("/run/netns") / host).exists()
