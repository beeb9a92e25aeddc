"""The built-in safeguards, and the settings that `cluster init` writes and `cluster join` inherits."""

import json

import msgspec
import pytest

from nomadpy.agent.drivers.docker.policy import DockerPolicy
from nomadpy.agent.drivers.exec_plugin_settings import ExecPolicy
from nomadpy.config.client_options import OPTIONS
from nomadpy.config.cluster_defaults import (
    SAFEGUARDS,
    inherited_settings,
    new_cluster_settings,
    render,
    unsafe_settings,
)
from nomadpy.config.load import load, load_text, unused_settings
from nomadpy.provisioning.local.machine import DEFAULTS as DEFAULTS_FILE

ROLES = {"server": True, "client": True, "data_dir": "/var/lib/nomadpy"}
RELAXED = render({safeguard.name: safeguard.relaxed for safeguard in SAFEGUARDS})


def effective(config):
    """Return what the agent's parts make of every safeguard."""
    options = {name: option.read(config.client.options) for name, option in OPTIONS.items()}
    return (
        (config.acl, config.telemetry, config.server, options),
        msgspec.convert(config.plugins.get("exec", {}), ExecPolicy),
        msgspec.convert(config.plugins.get("docker", {}), DockerPolicy),
    )


def test_a_new_cluster_is_safe_and_passes_all_its_defaults_on():
    config = load_text(render(new_cluster_settings()), flags=ROLES)
    assert unsafe_settings(config) == []
    assert unused_settings(config) == []
    assert json.loads(json.dumps(inherited_settings(config))) == new_cluster_settings()


@pytest.mark.parametrize("safeguard", SAFEGUARDS, ids=lambda safeguard: safeguard.name)
def test_a_safeguard_is_built_in_and_can_be_lifted_by_name(safeguard):
    plain = load_text("", flags=ROLES)
    assert unsafe_settings(plain) == []
    assert effective(load_text(safeguard.snippet, flags=ROLES)) == effective(plain)
    lifted = load_text(render({safeguard.name: safeguard.relaxed}), flags=ROLES)
    assert effective(lifted) != effective(plain)
    assert unsafe_settings(lifted) == [safeguard]
    assert inherited_settings(lifted) == {safeguard.name: safeguard.relaxed}


def test_a_dev_agent_lifts_only_the_client_safeguards_that_its_files_leave_unset():
    config = load_text('plugin "exec" { config { denied_host_uids = "0" } }', flags=ROLES, dev=True)
    kept = {safeguard.path[-1] for safeguard in SAFEGUARDS if safeguard.applies_to != "client"}
    lifted = {safeguard.path[-1] for safeguard in unsafe_settings(config)}
    assert {safeguard.path[-1] for safeguard in SAFEGUARDS} - lifted == kept | {"denied_host_uids"}


def test_an_operators_file_overrides_a_default_and_joining_hosts_inherit_that(tmp_path):
    (tmp_path / DEFAULTS_FILE).write_text(render(new_cluster_settings()))
    (tmp_path / "a.hcl").write_text(
        'plugin "exec" { config {\n denied_host_uids = "1-99"\n denied_host_gids = "0-99,200"\n'
        ' allowed_modes { pid = ["host"] }\n} }'
    )
    server = load([str(tmp_path)], ROLES)
    joined = load_text(render(inherited_settings(server)), flags=ROLES)
    assert joined.plugins == server.plugins
    assert [setting.path[-1] for setting in unsafe_settings(joined)] == [
        "allowed_modes",
        "denied_host_uids",
    ]


def test_a_server_is_not_warned_about_driver_settings():
    config = load_text(RELAXED, flags={**ROLES, "client": False})
    assert {setting.applies_to for setting in unsafe_settings(config)} == {"server", "agent"}
