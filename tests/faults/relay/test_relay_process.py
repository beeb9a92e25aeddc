"""A relay without a rule is invisible: under each fault on a callee, callers with and without one see the same."""

import contextlib
import errno
import os
import signal
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import msgspec
import pytest

from nomadpy.faults.injector import alloc_network
from nomadpy.faults.injector.traffic import CUT_RECEIVED, CUT_SENT, Traffic
from nomadpy.faults.relay.handshakes import Flow, flow_of
from nomadpy.faults.relay.messages import Begin, Event, Exchange
from tests.support.network_namespaces import Neighbor, entered, own_network

CALLEE = "10.77.0.2", 8000
TIMEOUT_S = 0.7
RETRANSMISSIONS_S = 3.0
"""The kernel retransmits a handshake after one and three seconds, so by then a relay would have delivered what it had kept."""
SERVER = """
import socketserver
class Echo(socketserver.StreamRequestHandler):
    def handle(self):
        for line in self.rfile:
            print(line.decode(), end="", flush=True)
            self.wfile.write(line)
socketserver.ThreadingTCPServer.handle_error = lambda *_: None
server = socketserver.ThreadingTCPServer(("", 8000), Echo)
print("listening", flush=True)
server.serve_forever()
"""


@contextlib.contextmanager
def started(*command):
    """Run a process during the block."""
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.fixture
def network(tmp_path):
    """Return the paths of three namespaces that a router connects."""
    if os.geteuid() != 0:
        pytest.skip("needs root")
    paths = {name: tmp_path / name for name in ("callee", "direct", "relayed")}
    with own_network(), contextlib.ExitStack() as cleanup:
        subprocess.run(["sysctl", "-qw", "net.ipv4.ip_forward=1"], check=True)
        for number, (name, path) in enumerate(paths.items()):
            host = Neighbor(path, name, f"10.77.{number}.1/24", f"10.77.{number}.2/24")
            cleanup.callback(host.close)
            host.run("ip", "link", "set", "lo", "up")
            host.run("ip", "route", "add", "default", "via", f"10.77.{number}.1")
        yield paths


@contextlib.contextmanager
def fault(kind, server, namespace):
    if kind == "kill":
        server.kill()
        server.wait()
        yield
    elif kind == "freeze":
        server.send_signal(signal.SIGSTOP)
        os.waitpid(server.pid, os.WUNTRACED)
        yield
        server.send_signal(signal.SIGCONT)
    elif kind == "no route":
        subprocess.run(["ip", "route", "add", "unreachable", CALLEE[0]], check=True)
        yield
    else:
        amount = {"slow": 2 * TIMEOUT_S, "loss": 1.0}.get(kind, 0.0)
        settings = alloc_network.Settings(
            fault_id="test",
            kind=kind,
            amount=amount,
            limit_s=60,
            namespace=str(namespace),
            inode=namespace.stat().st_ino,
        )
        with started(*settings.command()) as injector:
            injector.stdin.write(msgspec.json.encode(Traffic(external=True)) + b"\n")
            injector.stdin.flush()
            assert injector.stdout.readline()
            yield
            injector.stdin.close()
            injector.wait()


def outcome(action):
    try:
        return action() or "ok"
    except TimeoutError:
        return "timeout"
    except OSError as error:
        return errno.errorcode[error.errno]


def call(connection, text):
    connection.sendall(f"{text}\n".encode())
    return "" if connection.recv(100) else "closed"


def experience(name, old, new):
    """Return what happens to a new connection, to a call on it, and to a call on an older connection."""
    connecting = outcome(lambda: new.connect(CALLEE))
    calling = outcome(lambda: call(new, f"{name} new")) if connecting == "ok" else None
    new.close()
    # A write to a connection that has ended gets either error, depending on its timing.
    has_ended = {"EPIPE": "closed", "ECONNRESET": "closed"}
    reusing = outcome(lambda: call(old, f"{name} old"))
    return connecting, calling, has_ended.get(reusing, reusing)


def long(*values):
    return pytest.param(*values, marks=pytest.mark.long)


@pytest.mark.real_time
@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "connecting"),
    [
        ("cut", "timeout"),
        ("kill", "ECONNREFUSED"),
        long("no route", "EHOSTUNREACH"),
        long("freeze", "ok"),
        long("slow", "timeout"),
        long("loss", "timeout"),
        long(CUT_SENT, "timeout"),
        long(CUT_RECEIVED, "timeout"),
        long("reset", "ECONNREFUSED"),
        long("dns", "ok"),
    ],
)
def test_a_caller_sees_the_same_with_and_without_a_relay(network, kind, connecting):
    with contextlib.ExitStack() as cleanup:
        inside = ("nsenter", f"--net={network['callee']}")
        server = cleanup.enter_context(started(*inside, sys.executable, "-c", SERVER))
        assert server.stdout.readline()
        target = (str(network["relayed"]), str(network["relayed"].stat().st_ino))
        module = "nomadpy.faults.relay.process"
        relay = cleanup.enter_context(started(sys.executable, "-m", module, *target))
        relay.stdin.write(msgspec.json.encode(Begin(window=1)) + b"\n")
        relay.stdin.flush()
        assert b"Ready" in relay.stdout.readline()
        assert b"Confirmed" in relay.stdout.readline()
        callers = {}
        for name in ("direct", "relayed"):
            with entered(network[name]):
                callers[name] = [cleanup.enter_context(socket.socket()) for _ in range(2)]
            old, new = callers[name]
            old.connect(CALLEE)
            assert not call(old, f"{name} first")
            old.settimeout(TIMEOUT_S)
            new.settimeout(TIMEOUT_S)
        assert isinstance(msgspec.json.decode(relay.stdout.readline(), type=Event), Exchange)
        with fault(kind, server, network["callee"]), ThreadPoolExecutor() as pool:
            direct, relayed = pool.map(lambda name: experience(name, *callers[name]), callers)
        assert direct[0] == connecting
        assert relayed == direct
        time.sleep(0 if kind == "kill" else RETRANSMISSIONS_S)
        server.kill()
        received = server.stdout.read().decode().splitlines()
        assert ("relayed new" in received) == ("direct new" in received)


def test_the_flow_of_a_handshake_is_read_from_either_ip_version():
    ports = (40000).to_bytes(2) + (443).to_bytes(2) + bytes(16)
    ipv4 = b"\x45" + bytes(15) + socket.inet_aton("10.0.0.9") + ports
    ipv6 = b"\x60" + bytes(5) + b"\x06" + bytes(17) + socket.inet_pton(socket.AF_INET6, "fd00::9")
    assert flow_of(ipv4) == Flow(socket.AF_INET, 40000, ("10.0.0.9", 443))
    assert flow_of(ipv6 + ports) == Flow(socket.AF_INET6, 40000, ("fd00::9", 443))
    assert flow_of(ipv4[:10]) is None
