"""A fault process's effects on packets, disk, memory and CPU, and their cleanup."""

import contextlib
import os
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from nomadpy.demo.client import until
from nomadpy.faults.control.launch import launch
from nomadpy.faults.control.skewed_clock import SkewedClock
from nomadpy.faults.injector.instructions import AgentProcess, Contact, Link, Order
from nomadpy.models.faults import KINDS, NodeFault
from nomadpy.runtime.errors import InvalidRequestError

pytestmark = [pytest.mark.real_time, pytest.mark.usefixtures("own_network")]

TARGET, OTHER, THIRD = "127.0.1.1", "127.0.1.2", "127.0.1.3"
LINK = Link(address=TARGET, http_port=4646)
CLOCK = SkewedClock()
SO_SNDBUFFORCE, SO_RCVBUFFORCE = 32, 33


@contextlib.contextmanager
def fault(
    directory: Path,
    kind: str,
    amount: float = 0,
    *,
    for_s: int = 60,
    link: Link = LINK,
    begin_s: int = 60,
) -> Iterator[psutil.Process]:
    """Run a fault on a node that cannot reach any server."""
    before = set(psutil.Process().children())
    order = Order(
        fault=NodeFault(id="f", node="n1", fault=kind, duration=for_s * 10**9),
        amount=amount,
        begin_by=time.monotonic() + begin_s,
        data_dir=str(directory),
        agent=AgentProcess(pid=os.getpid(), lock_file="", command=[], folder=""),
        contact=Contact(servers=[f"{THIRD}:4647"], region="global"),
        link=link if KINDS[kind].family == "network" else Link(),
    )
    launch(order, CLOCK)
    (process,) = set(psutil.Process().children()) - before
    try:
        yield process
    finally:
        with contextlib.suppress(psutil.NoSuchProcess):
            process.terminate()
        until(lambda: not process.is_running(), seconds=30, what="the fault's end")


def sent(source: str, target: str, count: int = 1) -> socket.socket:
    """Send numbered datagrams and return the receiving socket."""
    receiver = socket.socket(type=socket.SOCK_DGRAM)
    receiver.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 16 << 20)
    receiver.bind((target, 0))
    with socket.socket(type=socket.SOCK_DGRAM) as sender:
        sender.setsockopt(socket.SOL_SOCKET, SO_SNDBUFFORCE, 16 << 20)
        sender.bind((source, 0))
        for number in range(count):
            sender.sendto(b"%d" % number, receiver.getsockname())
    return receiver


def received(receiver: socket.socket, quiet_s: float = 0.3) -> list[int]:
    numbers = []
    receiver.settimeout(quiet_s)
    with receiver, contextlib.suppress(TimeoutError):
        while True:
            numbers.append(int(receiver.recv(16)))
    return numbers


def await_effect() -> None:
    until(lambda: len(received(sent(TARGET, OTHER, 50))) < 50, seconds=30, what="missing packets")


def shell(line: str) -> str:
    return subprocess.check_output(line, shell=True, text=True)


def rules() -> str:
    return shell("iptables -t mangle -S; ip6tables -t mangle -S")


def test_only_the_nodes_packets_are_delayed_and_none_is_lost_at_the_end(tmp_path: Path) -> None:
    shell("iptables -t mangle -A POSTROUTING -p tcp --dport 9 -j DROP")
    before = rules()
    with fault(tmp_path, "packet-slow", 10):
        await_effect()
        held = sent(TARGET, OTHER, 3000)
        assert received(sent(OTHER, THIRD)) == [0]
        with pytest.raises(BlockingIOError):
            held.recv(16, socket.MSG_DONTWAIT)
    assert received(held) == list(range(3000))
    assert rules() == before


def test_a_partition_cuts_both_ways_and_ends_with_its_killed_process(tmp_path: Path) -> None:
    before = rules()
    with fault(tmp_path, "partition") as process:
        await_effect()
        assert received(sent(OTHER, TARGET)) == []
        for spared in (22, LINK.http_port):
            with socket.create_server((TARGET, spared)):
                socket.create_connection((TARGET, spared), 10).close()
        process.kill()
    assert received(sent(OTHER, TARGET)) == [0]
    until(lambda: rules() == before, seconds=30, what="the removal of the rules")


@pytest.mark.long
def test_a_share_of_packets_is_lost_and_a_second_fault_does_not_cancel_it(tmp_path: Path) -> None:
    with fault(tmp_path, "packet-loss", 0.3):
        with (
            pytest.raises(InvalidRequestError, match="another network fault is already active"),
            fault(tmp_path, "partition"),
        ):
            pass
        assert 620 < len(received(sent(TARGET, OTHER, 1000), 2)) < 780


@pytest.mark.long
@pytest.mark.parametrize(("prefix", "mask"), [("192.0.2.", "/24"), ("2001:db8::", "/64 nodad")])
def test_delay_on_an_interface_affects_its_neighbor(tmp_path: Path, prefix: str, mask: str) -> None:
    listen = "import socket, sys; s = socket.create_server(('', 80), family=10, dualstack_ipv6=True); print(flush=True); sys.stdin.read()"
    command = ["unshare", "--net", sys.executable, "-c", listen]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as neighbor:
        assert neighbor.stdout.readline()
        name = f"v{neighbor.pid}"
        shell(f"ip link add {name} type veth peer name {name} netns {neighbor.pid}")
        for host, ip in ((1, "ip"), (2, f"nsenter -n -t {neighbor.pid} ip")):
            shell(f"{ip} addr add {prefix}{host}{mask} dev {name} && {ip} link set {name} up")

        def is_slow() -> bool:
            started = time.monotonic()
            socket.create_connection((f"{prefix}2", 80), 10).close()
            return time.monotonic() - started >= 0.5

        until(lambda: not is_slow(), seconds=30, what="the link")
        with fault(tmp_path, "packet-slow", 0.5, link=Link(address=f"{prefix}1", interface=name)):
            until(is_slow, seconds=5, what="the delay")
            assert received(sent(TARGET, OTHER)) == [0]
        assert not is_slow()
    assert "nomadpy" not in rules()


def test_a_disk_is_kept_full_and_is_free_when_the_process_is_killed(small_disk: Path) -> None:
    free = shutil.disk_usage(small_disk).free
    (small_disk / "log").write_bytes(bytes(100_000))
    with fault(small_disk, "disk-full") as process:
        until(lambda: not shutil.disk_usage(small_disk).free, seconds=30, what="a full disk")
        with pytest.raises(OSError, match="No space"):
            (small_disk / "new").write_bytes(b"x")
        (small_disk / "log").unlink()
        until(lambda: not shutil.disk_usage(small_disk).free, seconds=30, what="a full disk again")
        process.kill()
    assert shutil.disk_usage(small_disk).free == free


@pytest.mark.long
def test_memory_and_cpu_pressure_run_concurrently(tmp_path: Path) -> None:
    with (
        fault(tmp_path, "memory-pressure", 100 << 20) as memory,
        fault(tmp_path, "cpu-pressure", 1) as cpu,
    ):
        assert memory.memory_info().rss - cpu.memory_info().rss > 90 << 20
        used_s = cpu.cpu_times().user
        until(lambda: cpu.cpu_times().user > used_s + 0.5, seconds=15, what="CPU time")


def test_the_clock_is_wrong_until_the_timer_ends_the_fault(tmp_path: Path) -> None:
    with fault(tmp_path, "clock-skew", -600, for_s=1):
        assert CLOCK.now_ns() / 1e9 - time.time() == pytest.approx(-600, abs=5)
        until(
            lambda: abs(CLOCK.now_ns() / 1e9 - time.time()) < 5, seconds=30, what="the right time"
        )


def test_a_fault_does_not_start_after_its_caller_has_given_up(tmp_path: Path) -> None:
    with (
        pytest.raises(InvalidRequestError, match="did not start within"),
        fault(tmp_path, "partition", begin_s=0),
    ):
        pass


@pytest.mark.long
def test_no_rule_stays_when_iptables_is_too_slow(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    slow = tmp_path / "iptables"
    slow.write_text(
        f'#!/bin/sh\n[ "$4" != -A ] || {{ touch $0.asked; sleep 4; }}\nexec {shutil.which("iptables")} "$@"\n'
    )
    slow.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    with (
        pytest.raises(InvalidRequestError, match="did not start within"),
        fault(tmp_path, "packet-slow", 1, begin_s=9),
    ):
        pass
    assert (tmp_path / "iptables.asked").exists()
    assert "nomadpy" not in rules()
