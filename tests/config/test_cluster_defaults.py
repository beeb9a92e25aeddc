"""The settings that `cluster init` writes and `cluster join` inherits."""

import json

import pytest

from nomadpy.config.cluster_defaults import (
    DEFAULTS,
    inherited_settings,
    new_cluster_settings,
    render,
    unsafe_settings,
)
from nomadpy.config.load import load, load_text, unused_settings
from nomadpy.provisioning.local.machine import DEFAULTS as DEFAULTS_FILE

ROLES = {"server": True, "client": True, "data_dir": "/var/lib/nomadpy"}
SECURITY = [default for default in DEFAULTS if default.risk]


def test_a_new_cluster_is_safe_and_passes_all_its_defaults_on():
    config = load_text(render(new_cluster_settings()), flags=ROLES)
    assert unsafe_settings(config) == []
    assert unused_settings(config) == []
    assert json.loads(json.dumps(inherited_settings(config))) == new_cluster_settings()


def test_an_existing_cluster_passes_nothing_on_and_lacks_every_safeguard():
    config = load_text("", flags=ROLES)
    assert inherited_settings(config) == {}
    assert unsafe_settings(config) == SECURITY


@pytest.mark.parametrize("default", SECURITY, ids=lambda default: default.name)
def test_the_suggested_snippet_fixes_its_warning(default):
    remaining = unsafe_settings(load_text(default.snippet, flags=ROLES))
    assert remaining == [other for other in SECURITY if other != default]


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
    config = load_text("", flags={**ROLES, "client": False})
    assert {setting.applies_to for setting in unsafe_settings(config)} == {"server", "agent"}
