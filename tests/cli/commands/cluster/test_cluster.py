"""The files that `cluster init` and `cluster join` write, and how bare `init` is resolved. No agent is started."""

from pathlib import Path

import pytest

from nomadpy.cli.registry import find
from nomadpy.config.addresses import advertise_address
from nomadpy.config.load import load_text
from nomadpy.pki.join_token import JoinText, decode, encode
from nomadpy.provisioning.local.machine import Machine, admin_text, configuration
from nomadpy.provisioning.local.units import unit
from nomadpy.runtime.errors import InvalidRequestError
from tests.support.cli.faking import run

CONFIG = Path(__file__).parents[4] / "config"
JOIN_TEXT = JoinText("a1b2c3d4", b"s" * 16, "client", "global", b"h" * 32, ["10.0.0.11:4646"])


def machine(**kwargs: object) -> Machine:
    directories = {"config_dir": Path("/etc/nomadpy"), "data_dir": Path("/var/lib/nomadpy")}
    return Machine(**{**directories, "server": True, "client": False, **kwargs})  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("line", "name"),
    [
        ("init", "job init"),
        ("init -short mine.hcl", "job init"),
        ("init server", "job init"),
        ("init -server", "cluster init"),
        ("init -bind 10.0.0.11 --server=true -client", "cluster init"),
        ("join TOKEN", "cluster join"),
        ("server join 10.0.0.1", "server join"),
    ],
)
def test_init_means_job_init_unless_it_sets_up_a_server(line: str, name: str) -> None:
    assert find(line.split())[0] == name


def test_the_agent_can_load_the_generated_configuration() -> None:
    known = ["10.0.0.11:4647", "10.0.0.12:4647"]
    server = load_text(configuration(machine(node="a", dc="west", bind="10.0.0.13"), known))
    assert (server.name, server.datacenter, server.bind_addr) == ("a", "west", "10.0.0.13")
    assert server.server.server_join.retry_join == known
    assert server.server.bootstrap_expect == 0
    assert not server.client.enabled
    agent = load_text(configuration(machine(server=False, client=True, raw_exec=True), known))
    assert agent.client.servers == known
    assert agent.plugins == {"raw_exec": {"enabled": True}}
    assert agent.tls.auto_renew
    assert agent.acl.enabled


def test_the_advertised_address_applies_to_http_and_rpc() -> None:
    config = load_text(configuration(machine(advertise="2001:db8::7")))
    assert advertise_address(config, "http") == "[2001:db8::7]:4646"
    assert advertise_address(config, "rpc") == "[2001:db8::7]:4647"


def test_unusual_paths_are_quoted() -> None:
    tricky_path = Path('/srv/a "${b}" %{c} d')
    config = load_text(configuration(machine(data_dir=tricky_path)))
    assert config.data_dir == str(tricky_path)
    assert "export NOMAD_CACERT='/srv/a b'\n" in admin_text("x:1", Path("/srv/a b"), "token")


@pytest.mark.parametrize(("kind", "client"), [("server", False), ("agent", True)])
def test_the_sample_units_match_the_installed_ones(kind: str, client: bool) -> None:
    text = unit(machine(server=not client, client=client))
    assert (CONFIG / f"nomadpy-{kind}.service").read_text() == text


def test_a_servers_custom_directory_is_writable() -> None:
    text = unit(machine(data_dir=Path("/srv/nomad")))
    assert "\nReadWritePaths=/srv/nomad\n" in text


def test_a_join_token_round_trips_and_a_corrupt_one_is_rejected() -> None:
    token = encode(JOIN_TEXT)
    assert decode(f"  {token}\n") == JOIN_TEXT
    assert "ssss" not in repr(JOIN_TEXT)
    for position in range(9, len(token)):
        other = "A" if token[position] != "A" else "B"
        with pytest.raises(InvalidRequestError, match="is corrupt"):
            decode(token[:position] + other + token[position + 1 :])
    for text in ("", "nomadpy1_", token[:-1], token + "A", "nomadpy1_é", "nomadpy1_" + "A" * 5000):
        with pytest.raises(InvalidRequestError):
            decode(text)


def test_a_dry_run_writes_nothing(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    flags = ("-dry-run", "-data-dir", str(tmp_path / "new"))
    status, out, _ = run(capsys, "cluster", "init", *flags)
    assert (status, "auto_renew = true" in out) == (0, True)
    status, out, _ = run(capsys, "join", *flags, encode(JOIN_TEXT))
    assert (status, "client {" in out, "server {" in out) == (0, True, False)
    assert list(tmp_path.iterdir()) == []


def test_a_dry_run_warns_of_an_invalid_query_and_runs_none(capsys, tmp_path):
    flags = ("-dry-run", "-config-dir", str(tmp_path / "etc"), "-data-dir", str(tmp_path / "data"))
    entries = ("10.0.0.12", f"exec=touch {tmp_path}/ran", "exec=find-servers 'hunter2")
    servers = [f"-server-address={entry}" for entry in entries]
    status, out, err = run(capsys, "join", *flags, *servers, encode(JOIN_TEXT))
    assert status == 0
    assert err.count("has no effect") == 1
    assert "unclosed quote" in err
    assert "hunter2" not in out + err
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        (("cluster", "init", "-client"), "add -server"),
        (("join", "nonsense"), "it must start with nomadpy1_"),
        (("join", encode(JOIN_TEXT), "-server"), "nomadpy cluster token create -server"),
        (("cluster", "init", "-advertise", "10.0.0.1:4646"), "must not include a port"),
        (("cluster", "init", "-advertise", "0.0.0.0"), "other hosts can connect to"),
        (("join",), "one argument"),
        (("cluster", "token", "create", "-ttl", "soon"), "30m or 24h"),
    ],
)
def test_invalid_invocations_are_explained(
    capsys: pytest.CaptureFixture[str], words: tuple[str, ...], reason: str
) -> None:
    status, out, err = run(capsys, *words)
    assert status == 1
    assert reason in out + err
