"""What `-adopt` and a rerun would write on a host that already has files. No agent is started."""

import pytest

from nomadpy.config.load import check_tls, load
from nomadpy.pki.join_token import JoinText, encode
from nomadpy.provisioning.local.machine import Machine, configuration
from nomadpy.provisioning.local.plan import Plan
from nomadpy.runtime.errors import ConfigError
from tests.support.cli.faking import run

TOKEN = encode(JoinText("a1b2c3d4", b"s" * 16, "server", "global", b"h" * 32, ["127.0.0.1:4646"]))
SERVER = 'advertise {\n http = "10.0.0.5"\n rpc = "10.0.0.5"\n}\nserver {\n enabled = true\n}\n'


@pytest.fixture
def directory(tmp_path):
    (tmp_path / "nomad.d").mkdir()
    (tmp_path / "nomad.d" / "nomad.hcl").write_text(f'data_dir = "{tmp_path}/data"\n{SERVER}')
    return tmp_path / "nomad.d"


def preview(capsys, directory, *command):
    words = command or ("init",)
    status, out, err = run(capsys, "cluster", *words, "-dry-run", "-adopt", str(directory))
    return status, out + err


def test_the_missing_tls_error_names_the_adopt_commands(directory):
    for path in (directory, directory / "nomad.hcl"):
        with pytest.raises(ConfigError) as error:
            check_tls(load([str(path)], {}))
        assert f"nomadpy cluster init -adopt {directory} " in error.value.message
        assert f"nomadpy cluster join -adopt {directory} TOKEN" in error.value.message


def test_every_overridden_setting_is_reported_with_its_line(capsys, directory):
    (directory / "tls.hcl").write_text('acl { enabled = false }\ntls { ca_file = "/etc/ca.pem" }\n')
    status, output = preview(capsys, directory)
    assert status == 0
    assert f"{directory}/tls.hcl:1: acl.enabled = false becomes true" in output
    assert f'{directory}/tls.hcl:2: tls.ca_file = "/etc/ca.pem" becomes' in output
    assert f'data_dir = "{directory.parent}/data"\n' in output
    assert sorted(file.name for file in directory.iterdir()) == ["nomad.hcl", "tls.hcl"]


def test_a_data_directory_with_nomads_state_is_not_reused(capsys, directory):
    (directory.parent / "data/server/raft").mkdir(parents=True)
    (directory.parent / "data/server/raft/raft.db").touch()
    status, output = preview(capsys, directory)
    assert status == 0
    assert f'data_dir = "{directory.parent}/data" becomes' in output


@pytest.mark.parametrize(
    ("name", "text", "command", "reason"),
    [
        ("zzz.hcl", 'tls { cert_file = "/mine.pem" }', ("init",), "would override the certificate"),
        ("admin.env", "MINE=1", ("init",), "would be overwritten"),
        ("a.hcl", "server { bootstrap_expect = 1 }", ("join", TOKEN), "a cluster of its own"),
        ("a.hcl", 'region = "eu"', ("join", TOKEN), 'region is "eu"'),
        ("a.hcl", "sever {}", ("init",), "a.hcl:1"),
        ("nomad.hcl", "client { enabled = true }", ("init",), "only a client"),
        ("nomad.hcl", "", ("init",), "has no settings"),
    ],
)
def test_a_directory_that_cannot_be_adopted_is_explained(
    capsys, directory, name, text, command, reason
):
    (directory / name).write_text(text)
    status, output = preview(capsys, directory, *command)
    assert status == 1
    assert reason in output


def test_an_address_template_may_quote_its_interface_with_backticks(capsys, directory):
    (directory / "bind.hcl").write_text('bind_addr = "{{ GetInterfaceIP `lo` }}"')
    assert preview(capsys, directory)[0] == 0


def test_a_template_for_the_default_interface_selects_the_default(directory):
    template = "{{GetDefaultInterfaces | include `type` `ipv4` | attr `name`}}"
    (directory / "client.hcl").write_text(f'client {{ network_interface = "{template}" }}')
    assert load([str(directory)], {}).client.network_interface == ""


@pytest.fixture
def joined(tmp_path):
    bare = Machine(config_dir=tmp_path, data_dir=tmp_path / "data", server=False, client=True)
    original = bare._replace(node="worker", dc="east", raw_exec=True, advertise="10.0.0.5")
    bare.config_file.write_text(configuration(original, ["10.0.0.1:4647"]))
    return bare


def test_a_rejoin_changes_only_the_servers_and_the_flags_that_were_passed(joined):
    Plan(joined._replace(advertise="10.0.0.9")).write(["10.0.0.2:4647"], datacenter="west")
    config = load([str(joined.config_dir)], {})
    assert (config.name, config.datacenter, config.advertise.rpc) == ("worker", "east", "10.0.0.9")
    assert config.plugins == {"raw_exec": {"enabled": True}}
    assert config.client.servers == ["10.0.0.2:4647"]


def test_a_rejoin_keeps_a_file_that_was_edited_by_hand(joined, caplog):
    edited = joined.config_file.read_text() + 'log_level = "debug"\n'
    joined.config_file.write_text(edited)
    Plan(joined._replace(dc="west")).write(["10.0.0.2:4647"])
    assert joined.config_file.read_text() == edited
    assert "-dc had no effect" in caplog.text
    assert "10.0.0.2:4647" in load([str(joined.config_dir)], {}).client.servers
