"""A context uses another server when its own fails, without leaking its token or repeating a write."""

import contextlib
import json
import socket
import ssl
import threading
import time
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nomadpy.api_client import contexts, failover, known_servers, logins
from nomadpy.api_client.client import Client
from nomadpy.api_client.contexts import Context
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.known_servers import Server
from nomadpy.api_client.server_routes import routes_to
from nomadpy.pki.certificate_authority import create_ca
from nomadpy.pki.issuing import issue_certificate
from tests.support.cli.faking import FakeAgent, run


class TLSAgent(FakeAgent):
    def __init__(self, name, ca, directory, listed):
        super().__init__({"GET /v1/jobs": name, "PUT /v1/jobs": name, "GET /v1/agent/self": name})
        self.ca, self.pem = ca, directory / f"{name}.pem"
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.certify(ca, "server")
        self.server.socket = self.tls.wrap_socket(self.server.socket, server_side=True)
        self.advertised = f"127.0.0.1:{self.server.server_port}"
        listed.append({"ID": name, "Address": self.advertised})
        self.status = {
            "Region": "global",
            "Address": self.advertised,
            "HasLeader": True,
            "Servers": listed,
        }
        self.routes["GET /v1/status/servers"] = self.status
        threading.Thread(target=self.server.serve_forever, args=(0.01,), daemon=True).start()

    def certify(self, ca, role, region="global"):
        self.pem.write_bytes(b"".join(issue_certificate(*ca, role, region, now_ns=time.time_ns())))
        self.tls.load_cert_chain(self.pem)

    def freeze(self):
        self.server.shutdown()

    def stop(self):
        self.server.shutdown()
        self.server.server_close()


@pytest.fixture
def agents(tmp_path):
    """Two servers, and a context that has been used once with the first."""
    ca, listed = create_ca(now_ns=time.time_ns()), []
    pair = [TLSAgent(name, ca, tmp_path, listed) for name in ("first", "second")]
    context = Context("prod", f"https://{pair[0].advertised}", "secret", ca[0].decode())
    contexts.save_context(context, select=True)
    assert request() == "first"
    yield pair
    for agent in pair:
        agent.stop()


def request(method="GET", path="/v1/jobs", **changes):
    """Send a request as a new process would."""
    failover._by_context.clear()
    settings = contexts.get_context("prod").settings()._replace(**changes)
    with contextlib.closing(Client(settings)) as client:
        return client.request(method, path, doing="testing")[0]


def crash(agent):
    def reply(_query, _body):
        agent.stop()
        raise ConnectionError

    return reply


def test_only_one_command_waits_for_a_silent_server(agents, monkeypatch, capsys):
    monkeypatch.setattr(failover, "ATTEMPT_S", 1.0)
    agents[0].freeze()
    assert [request("PUT"), request(), request()] == ["second"] * 3
    assert capsys.readouterr().err.count("is unavailable") == 1
    listener = agents[0].server.socket
    listener.setblocking(False)
    socket.socket.accept(listener)[0].close()
    with pytest.raises(BlockingIOError):
        socket.socket.accept(listener)


def test_a_server_without_a_leader_is_the_last_choice(agents):
    first, second = agents
    first.status["HasLeader"] = False
    assert request("PUT") == "second"
    second.stop()
    assert request() == "first"


def test_an_interrupted_read_is_repeated_on_another_server(agents):
    agents[0].routes["GET /v1/jobs"] = crash(agents[0])
    assert request() == "second"


def test_an_interrupted_write_is_not_repeated(agents):
    agents[0].routes["PUT /v1/jobs"] = crash(agents[0])
    with pytest.raises(CliError, match="whether the command took effect"):
        request("PUT")
    assert [len(agent.requests_to("PUT /v1/jobs")) for agent in agents] == [1, 0]


@pytest.mark.parametrize("other", ["role", "region", "ca", "cluster"])
def test_the_token_goes_only_to_a_server_of_the_same_cluster(agents, other):
    first, second = agents
    first.stop()
    ca = create_ca(now_ns=time.time_ns()) if other == "ca" else second.ca
    second.certify(
        ca, "client" if other == "role" else "server", "west" if other == "region" else "global"
    )
    if other == "cluster":
        second.status["Servers"] = [{"ID": "stranger", "Address": second.advertised}]
    with pytest.raises(CliError, match="None of the cluster's servers"):
        request(skip_verify=True)
    assert "secret" not in second.tokens


def test_a_request_about_the_agent_never_goes_to_another(agents):
    agents[0].stop()
    with contextlib.closing(Client(contexts.get_context("prod").settings())) as client:
        assert client.get("/v1/jobs") == "second"
        with pytest.raises(CliError, match="about that agent"):
            client.get("/v1/agent/self")
        assert client.get("/v1/jobs") == "second"
    assert failover.is_about_agent("/v1/client/metadata?node_id=", b'{"NodeID": ""}')
    assert not failover.is_about_agent("/v1/client/metadata", b'{"NodeID": "a"}')
    assert not failover.is_about_agent("/v1/client/stats?node_id=a", None)


def test_an_address_that_the_caller_chose_does_not_fail_over(agents):
    agents[1].stop()
    with pytest.raises(CliError, match="connection refused"):
        request(address=f"https://{agents[1].advertised}")


def test_a_removed_server_is_forgotten(agents):
    agents[0].status["Servers"].pop()
    request()
    agents[0].stop()
    with pytest.raises(CliError, match="connection refused"):
        request()


def test_a_damaged_list_is_learned_again_and_deleted_with_its_context(agents):
    file = Path(contexts.config_directory(), "servers-prod.json")
    file.write_text("{")
    request()
    agents[0].stop()
    assert request() == "second"
    contexts.delete_context("prod")
    assert not file.exists()


def test_an_older_server_reveals_its_peers(agents, capsys):
    first = agents[0]
    del first.routes["GET /v1/status/servers"]
    first.routes["GET /v1/status/leader"] = "127.0.0.2:4647"
    first.routes["GET /v1/status/peers"] = ["127.0.0.2:4647"]
    request()
    (row,) = json.loads(run(capsys, "context", "list", "-json")[1])
    assert row["Servers"] == [f"127.0.0.2:{first.server.server_port}"]


def test_the_ui_opens_on_a_server_that_responds(agents, capsys):
    agents[0].stop()
    assert agents[1].advertised in run(capsys, "ui", "-show-url")[1]


@pytest.mark.needs_root
@pytest.mark.parametrize("address", ["https://127.0.0.1:4646", "https://192.0.2.1:4646"])
def test_every_route_of_an_ssh_context_uses_ssh(address):
    home = Context("prod", address, ssh="ssh://ann@192.0.2.1:2222").settings()
    server = Server("192.0.2.2:4646", "second")
    assert {route.ssh for route in routes_to(server, "global", home)} == {
        home.ssh,
        "ssh://ann@192.0.2.2:2222",
    }
    logins.remember(["second"], "admin@203.0.113.2", [])
    assert {route.ssh for route in routes_to(server, "global", home)} == {
        home.ssh,
        "admin@203.0.113.2",
    }


@pytest.mark.needs_root
def test_a_server_behind_nat_is_tried_where_it_was_set_up():
    logins.remember(["second"], "admin@203.0.113.2", [])
    home = Context("prod", "https://203.0.113.1:4646").settings()
    routes = routes_to(Server("192.0.2.2:4646", "second"), "global", home)
    assert [route.address for route in routes] == [
        "https://203.0.113.2:4646",
        "https://192.0.2.2:4646",
    ]


_VALUES = (
    st.none()
    | st.integers()
    | st.lists(st.text(), max_size=2)
    | st.text("a1-.:[] $/@\n", max_size=6)
)
_ROWS = st.fixed_dictionaries(
    {"address": _VALUES | _VALUES.map("{}:1".format)},
    optional={"id": _VALUES, "public_host": _VALUES},
)


@given(st.lists(_ROWS | _VALUES) | _VALUES, _VALUES)
def test_any_list_of_servers_yields_only_plain_hosts(servers, other):
    known = known_servers.from_json(
        {"region": "global", "servers": servers, "home": other, "preferred": other}
    )
    assert known_servers.from_json(json.loads(json.dumps(known.to_json()))).servers == known.servers
    for server in known.servers:
        assert not set("".join(server)) & set(" $/@\n")
        for host in filter(None, (server.host, server.public_host)):
            assert not host.startswith("-")
            Client(Context("prod", f"https://{host}:{server.port}").settings())
