"""Connections are found and reset in a real kernel."""

import contextlib
import select
import socket
import subprocess

import pytest

from nomadpy.agent.namespace_sockets import socket_in
from nomadpy.agent.policy.kernel import PolicyKernel
from nomadpy.agent.proxy.table import Resident
from nomadpy.agent.resets.connections import ConnectionFinder
from nomadpy.agent.resets.sockets import abort
from tests.support.network_namespaces import Neighbor, ip, own_network

pytestmark = pytest.mark.real_time

GONE, ALIVE, TASK, VIRTUAL = "10.99.0.1", "10.99.0.11", "10.99.0.2", "10.99.0.100"
BALANCER = f"""table ip test {{ chain balance {{
    type nat hook prerouting priority -110
    ip daddr {VIRTUAL} dnat to numgen inc mod 2 map {{ 0 : {GONE}, 1 : {ALIVE} }}
}}; }}"""


@pytest.mark.parametrize(("family", "prefix"), [(socket.AF_INET, ""), (socket.AF_INET6, "::ffff:")])
def test_only_the_idle_connections_to_one_instance_get_an_error(tmp_path, family, prefix):
    namespace = tmp_path / "task"
    with own_network(), contextlib.ExitStack() as stack:
        stack.callback(Neighbor(namespace, "task", f"{GONE}/24", f"{TASK}/24").close)
        for address in (ALIVE, VIRTUAL):
            ip("address", "add", f"{address}/24", "dev", "task")
        subprocess.run(["nft", "-f", "-"], input=BALANCER, text=True, check=True)
        server = stack.enter_context(socket.create_server(("", 5432)))

        def connect(inside, address):
            client = stack.enter_context(socket_in(str(inside), family, socket.SOCK_STREAM))
            client.settimeout(30)
            client.connect((prefix + address, 5432))
            return client, stack.enter_context(server.accept()[0])

        pairs = [connect(namespace, VIRTUAL), connect(namespace, VIRTUAL)]
        pairs += [connect("", GONE), connect("", ALIVE)]
        finished, sender = connect(namespace, GONE)
        sender.sendall(b"unread")
        sender.close()
        finished.recv(7, socket.MSG_PEEK | socket.MSG_WAITALL)
        resident = Resident(alloc_id="a", identity="", inside=str(namespace), addresses=[TASK])
        connections = ConnectionFinder().find({GONE}, [resident])
        stranded = [row for row in connections if row.instance == (GONE, 5432)]
        assert sorted(row.alloc_id for row in stranded) == ["", "a"]
        assert all(row.sock.quiet_s < 60 for row in stranded)
        for row in stranded * 2:
            abort(row.sock)
        for client, accepted in pairs:
            if accepted.getsockname()[0] == GONE:
                with pytest.raises(ConnectionAbortedError):
                    client.recv(1)
            else:
                accepted.sendall(b"x")
                assert client.recv(1) == b"x"
        assert finished.recv(7) == b"unread"


def test_an_unanswered_handshake_moves_to_another_instance(tmp_path):
    namespace = tmp_path / "task"
    with own_network(), contextlib.ExitStack() as stack:
        stack.callback(Neighbor(namespace, "task", f"{ALIVE}/24", f"{TASK}/24").close)
        for address in (GONE, VIRTUAL):
            ip("address", "add", f"{address}/24", "dev", "task")
        mute = f"table ip test {{ chain mute {{ type filter hook output priority -300; ip saddr {GONE} drop; }}; }}"
        subprocess.run(["nft", "-f", "-"], input=f"{BALANCER}\n{mute}", text=True, check=True)
        server = stack.enter_context(socket.create_server(("", 5432)))
        kind = socket.SOCK_STREAM | socket.SOCK_NONBLOCK
        client = stack.enter_context(socket_in(str(namespace), socket.AF_INET, kind))
        client.connect_ex((VIRTUAL, 5432))
        assert not select.select([server], [], [], 1.2)[0]
        PolicyKernel().forget_udp_flows([(VIRTUAL, GONE)])
        server.settimeout(30)
        assert stack.enter_context(server.accept()[0]).getsockname()[0] == ALIVE
