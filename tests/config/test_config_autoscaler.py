"""The autoscaler block. Only the operator decides which metric sources it can query."""

import pathlib

import msgspec
import pytest

from nomadpy.config.load import load_text
from nomadpy.daemon.diagnostics.agent_self import shown_config
from nomadpy.daemon.settings import server_settings
from nomadpy.daemon.setup.metrics_source_cas import with_authorities
from nomadpy.runtime.errors import ConfigError

BEGIN = 'data_dir = "/srv/nomadpy"\nbind_addr = "127.0.0.1"\nserver {\n  enabled = true\n  autoscaler {\n'


def text(inner: str) -> str:
    return f"{BEGIN}{inner}\n  }}\n}}\n"


PROMETHEUS = """
    default_cooldown            = "2m"
    default_evaluation_interval = "5s"

    apm "prometheus" {
      config = {
        address             = "https://10.0.0.5:9090/prom"
        ca_cert             = "/etc/ca.pem"
        basic_auth_user     = "me"
        basic_auth_password = "hidden"
        header_X-Scope-OrgID = "team"
      }
    }

    apm "queue" {
      driver = "url"
      config = {
        address = "http://10.0.0.6/depth"
      }
    }
"""


def test_sources_come_from_the_configuration(tmp_path: pathlib.Path) -> None:
    config = load_text(text(PROMETHEUS))
    settings = server_settings(config, "id", "r", "h").autoscaler
    assert settings is not None
    assert (settings.cooldown_s, settings.interval_s) == (120, 5)
    source = settings.apm["prometheus"]
    assert (source.driver, source.address) == ("prometheus", "https://10.0.0.5:9090/prom")
    assert source.headers == {"X-Scope-OrgID": "team", "Authorization": "Basic bWU6aGlkZGVu"}
    assert settings.apm["queue"].driver == "url"
    reported = str(shown_config(config, "h:1", "r:1"))
    assert "10.0.0.6" in reported
    assert "hidden" not in reported + repr(settings)
    all_settings = server_settings(config, "id", "r", "h")
    with pytest.raises(ConfigError, match=r"apm.prometheus: cannot read config.ca_cert"):
        with_authorities(all_settings)
    file = tmp_path / "ca.pem"
    file.write_text("PEM")
    sources = {"prometheus": msgspec.structs.replace(source, ca_file=str(file))}
    all_settings = msgspec.structs.replace(
        all_settings, autoscaler=msgspec.structs.replace(settings, apm=sources)
    )
    read = with_authorities(all_settings).autoscaler
    assert read is not None
    assert read.apm["prometheus"].ca_pem == "PEM"


def test_the_autoscaler_can_be_switched_off() -> None:
    assert server_settings(load_text(text("enabled = false")), "id", "r", "h").autoscaler is None
    assert server_settings(load_text(text("")), "id", "r", "h").autoscaler is not None


@pytest.mark.parametrize(
    ("inner", "message"),
    [
        ('apm "prom" {}', "driver must be one of prometheus, url, not 'prom'"),
        ('apm "prometheus" {}', "requires config.address"),
        (
            'apm "prometheus" { config { address = "file:///etc/passwd" } }',
            "requires config.address",
        ),
        ('apm "url" { config { address = "http://a:b@c/" } }', "not in the URL"),
        ('apm "url" { config { address = "http://c:99999/" } }', "requires config.address"),
        ('apm "url" { config { adress = "http://c/" } }', "Did you mean"),
        ('apm "proxy" { driver = "url" }', "has the name of a built-in source"),
        ('default_evaluation_interval = "10ms"', "must be at least 1s"),
    ],
)
def test_invalid_settings_are_rejected_with_their_position(inner: str, message: str) -> None:
    with pytest.raises(ConfigError, match=r"server\.autoscaler") as caught:
        load_text(text(inner), name="a.hcl")
    assert message in caught.value.message


@pytest.mark.parametrize(
    ("name", "inner", "message"),
    [
        ("a", 'command = "scale.sh"\nmax = 1', "absolute path"),
        ("a", 'command = "/s"', "max is required"),
        ("a", 'command = "/s"\nmin = 3\nmax = 2', "no less than min"),
        ("a", 'command = "/s"\nmax = 1\ntimeout = "0s"', "timeout must be between 1s"),
        ("all", 'command = "/s"\nmax = 1', "nodes can join"),
    ],
)
def test_an_invalid_node_pool_is_rejected(name: str, inner: str, message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        load_text(text(f'node_pool "{name}" {{\n{inner}\n}}'))
