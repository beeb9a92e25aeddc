"""The agent's `vault` and `keyring "transit"` blocks."""

import pytest

from nomadpy.config.integrations.vault import vault_clusters
from nomadpy.config.load import load_text, unused_settings
from nomadpy.models.access.root_key import RootKey
from nomadpy.pki.keyring import Keyring
from nomadpy.runtime.entropy import SeededEntropy
from nomadpy.runtime.errors import ConfigError

CLIENT = 'data_dir = "/d"\nclient {\n enabled = true\n servers = ["a"]\n}\n'


def load(text, *, dev=False):
    return load_text(('data_dir = "/d"\n' if dev else CLIENT) + text.replace(";", "\n"), dev=dev)


@pytest.mark.parametrize(
    ("text", "dev", "modes"),
    [
        ("", False, {}),
        ("", True, {"default": True}),
        ("vault { enabled = false }", True, {}),
        ("vault { builtin = false }", True, {}),
        ('vault { enabled = "true" }', True, {"default": False}),
        ('vault { builtin = true };vault {;name = "eu";enabled = true;}', False, {"default": True, "eu": False}),
    ],
)  # fmt: skip
def test_only_dev_agents_are_built_in_by_default(text, dev, modes):
    config = load(text, dev=dev)
    assert {name: cluster.builtin for name, cluster in vault_clusters(config).items()} == modes
    assert unused_settings(config) == []


@pytest.mark.parametrize(
    ("setting", "words"),
    [
        ('token = "hush"', "token has no effect"),
        ('address = "u:hush@vault:8200"', "must be a URL"),
        ('address = "http://[hush"', "must be a URL"),
        ('ca_file = "/gone.pem"', "'/gone.pem' does not exist"),
        ('mount "kv" { version = 1 }', "requires builtin"),
    ],
)
def test_a_stale_block_loads_with_a_warning(setting, words):
    config = load(f"vault {{;enabled = true;{setting};}}")
    assert list(vault_clusters(config)) == ["default"]
    warnings = "\n".join(unused_settings(config))
    assert words in warnings
    assert "hush" not in warnings


@pytest.mark.parametrize(
    ("setting", "words"),
    [
        ('tls_skip_verify = "hush"', "must be true or false"),
        ('adress = "hush"', "address"),
        ("namespace { a = 1 }", "must be a string"),
        ("mount = 3", "vault.mount must be a block"),
        ('mount "kv" { version = 3 }', "must be 1 or 2"),
    ],
)
def test_an_invalid_setting_is_an_error_that_never_shows_its_value(setting, words):
    with pytest.raises(ConfigError, match=words) as raised:
        load(f"vault {{;enabled = true;{setting};}}")
    assert "hush" not in raised.value.message


def test_mounts_are_read_from_hcl_and_json():
    as_json = '{"vault": [{"builtin": true, "mount": [{"a/b/": [{"version": 1}]}]}]}'
    for config in (
        load('vault {;mount "a/b/" { version = 1 };}', dev=True),
        load_text(as_json, dev=True, flags={"data-dir": "/d"}),
    ):
        assert vault_clusters(config)["default"].kv_versions == {"a/b": 1}


def test_an_incomplete_transit_keyring_is_an_error():
    with pytest.raises(ConfigError, match="requires key_name"):
        load('keyring "transit" { mount_path = "transit" }')


def test_a_key_wrapped_by_transit_opens_only_with_the_same_derived_key():
    first, second, entropy = bytes(32), bytes(31) + b"2", SeededEntropy(1)
    key = RootKey(key_id="k", algorithm="", state="", create_time=0, signing_key_pem=b"hush")
    wrapped = Keyring(transit_keys=[first], wrap_with_transit=True).wrap(key, entropy)
    assert wrapped.wrapped.kek == wrapped.signing_key_pem == b""
    rotated = Keyring(transit_keys=[second, first], wrap_with_transit=True)
    assert rotated.open(wrapped).signing_key_pem == b"hush"
    assert not rotated.is_current(wrapped)
    for keyring in (Keyring(), Keyring(first), Keyring(transit_keys=[second])):
        with pytest.raises(ConfigError, match="Vault transit key"):
            keyring.open(wrapped)
