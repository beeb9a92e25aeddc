import pytest

from nomadpy.config.cluster_defaults import inherited_settings, new_cluster_settings, render
from nomadpy.config.integrations.consul import consul_of
from nomadpy.config.integrations.identities import identity_settings
from nomadpy.config.integrations.vault import vault_clusters
from nomadpy.config.load import load, load_text, unused_settings
from nomadpy.runtime.errors import ConfigError

BASE = 'data_dir = "/srv/nomad"\nclient { enabled = true }\n'


def effective(text, **options):
    consul = consul_of(load_text(BASE + text, **options))
    return consul.builtin, consul.resolve_dns, consul.external


@pytest.mark.parametrize(
    ("text", "dev", "expected"),
    [
        ("", False, (False, False, False)),
        ("", True, (True, True, False)),
        ("consul { builtin = false }", True, (False, False, False)),
        ("consul { builtin = true }", False, (True, True, False)),
        ("consul { resolve_dns = true }", False, (False, True, False)),
        ("consul { external = true }", True, (False, False, True)),
        ("consul {\nexternal = true\nresolve_dns = true\n}", False, (False, False, True)),
        ('consul { address = "10.0.0.1:8500" }', False, (False, False, False)),
    ],
)
def test_the_mode_follows_the_block_and_dev_mode(text, dev, expected):
    assert effective(text, dev=dev) == expected


def test_new_clusters_resolve_consul_names_and_pass_that_on():
    config = load_text(BASE + render(new_cluster_settings()))
    assert consul_of(config).resolve_dns
    assert inherited_settings(config)["consul.resolve_dns"] is True


def test_an_address_without_external_is_a_warning():
    (warning,) = unused_settings(load_text(BASE + 'consul { address = "10.0.0.1:8500" }'))
    assert warning.startswith("config.hcl:3: consul.address has no effect: set consul.external")


def test_mistakes_are_errors_that_never_show_values():
    with pytest.raises(ConfigError) as raised:
        load_text(BASE + 'consul {\ntimeout = "hunter2"\nadress = "x"\n}')
    assert "config.hcl:4: consul.timeout must be a duration" in raised.value.message
    assert "no setting 'adress'" in raised.value.message
    assert "hunter2" not in raised.value.message


def test_builtin_and_external_exclude_each_other():
    with pytest.raises(ConfigError, match="cannot both be true"):
        load_text(BASE + "consul {\nbuiltin = true\nexternal = true\n}")


def test_json_files_may_wrap_blocks_in_lists():
    text = """{"data_dir": "/srv/nomad", "client": {"enabled": true},
        "consul": [{"external": true, "ssl": "true", "task_identity": [{"aud": ["consul.io"], "ttl": "1h"}]}]}"""
    config = load_text(text, name="config.json")
    assert consul_of(config).ssl is True
    identity = identity_settings(config).consul_task
    assert (identity.aud, identity.ttl) == (["consul.io"], 3600 * 10**9)


def test_a_json_block_that_has_only_an_identity_is_not_taken_for_a_label():
    text = """{"data_dir": "/srv/nomad", "server": {"enabled": true},
        "consul": {"task_identity": {"aud": ["c"]}}, "vault": {"default_identity": {"aud": ["v"]}}}"""
    settings = identity_settings(load_text(text, name="config.json"))
    assert (settings.consul_task.aud, settings.vault["default"].aud) == (["c"], ["v"])


def test_an_identity_block_is_read_in_any_letter_case():
    config = load_text(BASE + 'consul {\nTask_Identity { aud = ["c"] }\n}')
    assert identity_settings(config).consul_task.aud == ["c"]


def test_consul_and_vault_warnings_cite_the_line_of_their_setting():
    lines = [
        "consul {",
        '  Address = "10.0.0.1:8500"',
        '  timeout = "5s"',
        "}",
        'consul "eu" {}',
        "vault {",
        "  enabled = true",
        '  token = "x"',
        '  namespace = "x"',
        "}",
        "vault {",
        '  name = "eu"',
        '  address = "https://vault.example.com"',
        "}",
        "consul { resolve_dns = true }",
    ]
    warnings = unused_settings(load_text("\n".join(lines) + "\n" + BASE))
    assert sorted(" ".join(warning.split()[:3]) for warning in warnings) == [
        "config.hcl:13: vault.eu.address has",
        "config.hcl:2: consul.address has",
        'config.hcl:5: consul "eu"',
        "config.hcl:8: vault.token has",
    ]


def test_a_consul_error_cites_the_line_of_its_setting():
    with pytest.raises(ConfigError, match=r"config\.hcl:4: consul\.dns_port must be between"):
        load_text(BASE + "consul {\ndns_port = 70000\n}\nconsul { builtin = true }")


@pytest.mark.parametrize(
    ("own", "is_builtin"),
    [
        ("", True),
        ("consul { external = true }\nvault { enabled = true }", False),
        ("consul { builtin = false }\nvault { builtin = false }", False),
    ],
)
def test_new_clusters_have_builtin_consul_and_vault_unless_a_file_opts_out(
    tmp_path, own, is_builtin
):
    (tmp_path / "a.hcl").write_text(BASE + render(new_cluster_settings()))
    (tmp_path / "b.hcl").write_text(own + "\nclient { enabled = true }")
    config = load([str(tmp_path)], {})
    assert consul_of(config).builtin is is_builtin
    assert any(vault.builtin for vault in vault_clusters(config).values()) is is_builtin
    assert unused_settings(config) == []
