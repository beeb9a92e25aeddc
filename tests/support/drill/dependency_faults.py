"""Everything that an agent depends on, and how to stop it, freeze it and make it crash repeatedly on a lab host.

Each fault is a context manager that takes the host and repairs it afterward. The commands run in the host's own PID namespace.
"""

import contextlib
import fcntl
import os
import struct
import threading
from collections.abc import Callable
from typing import NamedTuple

DATA_DIR = "/var/lib/nomadpy"
CRASH_INTERVAL_S = 10
FAULTS = ("stop", "freeze", "crash")

# From linux/fs.h and linux/ext4.h.
_FIFREEZE, _FITHAW, _EXT4_IOC_SHUTDOWN = 0xC0045877, 0xC0045878, 0x8004587D


class Dependency(NamedTuple):
    """named: the text by which a status or an alert names it.

    alerted: the faults that need an alert even if the application works. moved: those that must move stateless containers.
    on_server: the host is also one of three servers, and the fault takes that server down.
    restart: a short outage, which must raise no alert and move nothing.
    """

    named: str
    stop: Callable | None
    freeze: Callable
    crash: Callable
    alerted: tuple[str, ...] = ()
    moved: tuple[str, ...] = ()
    on_server: bool = False
    restart: Callable | None = None


def _once(script, repair="true"):
    @contextlib.contextmanager
    def fault(host):
        host.run(script)
        yield
        host.run(repair)

    return fault


@contextlib.contextmanager
def _in_background(step):
    """Call `step` with an event that ends its waits, over and over."""
    ended = threading.Event()

    def repeat():
        while not ended.is_set():
            step(ended)

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


def _repeatedly(script, repair="true"):
    @contextlib.contextmanager
    def fault(host):
        host.run(script)
        with _in_background(lambda ended: ended.wait(CRASH_INTERVAL_S) or host.attempt(script)):
            yield
        host.run(repair)

    return fault


def _service(named, unit, *, also="", **expected):
    """A systemd service. also: a unit that would start it again."""
    signal = f"systemctl kill --kill-whom=main {unit} --signal"
    start = f"systemctl reset-failed; systemctl start {also} {unit}"
    return Dependency(
        named,
        stop=_once(f"systemctl stop {also} {unit}", start),
        freeze=_once(f"{signal} STOP", f"{signal} CONT"),
        crash=_repeatedly(f"{signal} KILL", start),
        **expected,
    )


def _helper(named, pattern, **expected):
    """Processes that the agent starts."""
    signal = f"pkill --full '{pattern}' --signal"
    return Dependency(
        named,
        stop=_once(f"{signal} TERM"),
        freeze=_once(f"{signal} STOP", f"{signal} CONT || true"),
        crash=_repeatedly(f"{signal} KILL"),
        **expected,
    )


def _without_nft(replacement):
    """nftables has no process, so the fault is that its rules are gone, and that the program cannot load them again."""
    script = f"""
        set -e
        cp /usr/sbin/nft /run/nft
        printf '#!/bin/sh\\n{replacement}\\n' >/run/broken-nft
        chmod +x /run/broken-nft
        mount --bind /run/broken-nft /usr/sbin/nft
        /run/nft flush ruleset
    """
    return _once(script, "umount --lazy /usr/sbin/nft; pkill --full '^sleep 1000' || true")


@contextlib.contextmanager
def _data_disk(host):
    descriptor = os.open(host.path(DATA_DIR), os.O_RDONLY)
    try:
        assert os.fstat(descriptor).st_dev != host.path("/").stat().st_dev, "not a separate disk"
        yield descriptor
    finally:
        os.close(descriptor)


@contextlib.contextmanager
def _failed_disk(host):
    """Every write fails, as after ext4 has aborted its journal. Only a new mount repairs that."""
    with _data_disk(host) as disk:
        fcntl.ioctl(disk, _EXT4_IOC_SHUTDOWN, struct.pack("I", 0))
    yield
    host.reboot()


@contextlib.contextmanager
def _frozen_disk(host):
    with _data_disk(host) as disk:
        fcntl.ioctl(disk, _FIFREEZE, 0)
        try:
            yield
        finally:
            fcntl.ioctl(disk, _FITHAW, 0)


def _stalling_disk(host):
    """A disk whose controller keeps resetting."""

    def stall(ended):
        with _frozen_disk(host):
            ended.wait(25)
        ended.wait(5)

    return _in_background(stall)


_DELETE_TUNNELS = "ip link delete nomadpy-wg; ip link delete nomadpy-vx"
_DROP_TUNNELS = "INPUT -p udp --dport 4650:4651 -j DROP"

DEPENDENCIES = {
    "docker": _service(
        "Docker",
        "docker",
        also="docker.socket",
        alerted=FAULTS,
        moved=FAULTS,
        restart=_once("systemctl stop docker.socket docker; sleep 10; systemctl start docker"),
    ),
    "containerd": _service(
        "containerd", "containerd", alerted=("stop", "freeze"), moved=("stop", "freeze")
    ),
    "haproxy": _helper("HAProxy", "^/usr/sbin/haproxy", alerted=FAULTS),
    "proxy": _helper("proxy and DNS process", "[p]roxy/process.py", alerted=FAULTS),
    "supervisors": _helper(
        "supervisor", "[s]upervisor/fork_server.py", alerted=("freeze", "crash")
    ),
    "nftables": Dependency(
        "nftables",
        stop=_once("nft flush ruleset"),
        freeze=_without_nft("exec sleep 1000"),
        crash=_without_nft("kill -SEGV $$"),
    ),
    "tunnels": Dependency(
        "cluster network",
        stop=_once(_DELETE_TUNNELS),
        freeze=_once(f"iptables -I {_DROP_TUNNELS}", f"iptables -D {_DROP_TUNNELS}"),
        crash=_repeatedly(_DELETE_TUNNELS),
    ),
    "resolver": _service("DNS resolver", "resolver"),
    "disk": Dependency("data disk", stop=_failed_disk, freeze=_frozen_disk, crash=_stalling_disk),
    # A server exits when it cannot sync its log, so after `stop`, nothing on the host can name the cause.
    "server_disk": Dependency(
        "data disk",
        stop=None,
        freeze=_frozen_disk,
        crash=_stalling_disk,
        alerted=FAULTS,
        on_server=True,
    ),
}
CASES = [
    (name, fault)
    for name in DEPENDENCIES
    for fault in (*FAULTS, "restart")
    if getattr(DEPENDENCIES[name], fault)
]
