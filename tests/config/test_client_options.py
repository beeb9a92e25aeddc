"""Client options have a schema, and `config validate` rejects what would stop the agent."""

import subprocess
import sys

import pytest
from hypothesis import given, strategies

from nomadpy.config.client_options import OPTIONS, option_warnings
from nomadpy.config.load import load_text, unused_settings
from nomadpy.daemon.validation import check_startup
from nomadpy.runtime.errors import ConfigError


def configuration(tmp_path, text):
    return f'data_dir = "{tmp_path}/data"\nbind_addr = "127.0.0.1"\nadvertise {{\nhttp = "127.0.0.1"\nrpc = "127.0.0.1"\n}}\n{text}'


def client(name="dns.enabled", value="true"):
    return f'client {{\nenabled = true\nservers = ["127.0.0.1:1"]\noptions {{ "{name}" = "{value}" }}\n}}\n'


@pytest.mark.parametrize(
    ("typo", "meant"),
    [
        ("ingress.floating-ip", "ingress.floating_ip"),
        ("proxy.reject_plain_htp", "proxy.reject_plain_http"),
        ("ingress.trusted_proxy", "ingress.trusted_proxies"),
    ],
)
def test_an_unknown_key_gets_a_warning_with_the_nearest_name_and_not_its_value(
    tmp_path, typo, meant
):
    warnings = unused_settings(load_text(configuration(tmp_path, client(typo, "hunter2"))))
    (warning,) = (line for line in warnings if typo in line)
    assert f'Did you mean "{meant}"?' in warning
    assert "hunter2" not in warning


def test_a_value_that_a_release_ignored_gets_a_warning_and_keeps_its_effect():
    options = {"driver.raw_exec.enable": "yes"}
    assert OPTIONS["driver.raw_exec.enable"].read(options) is False
    assert 'counts as "false"' in "".join(option_warnings(options))


@pytest.mark.real_time
@pytest.mark.parametrize(
    ("text", "cause"),
    [
        (client("proxy.deny_local", "yes"), "proxy.deny_local"),
        (client("service_checks.allow", "lan"), "service_checks.allow"),
        (client("dns.addresses", "127.0.0.1:4646"), "already uses"),
        (
            client() + 'plugin "docker" { config { allow_privileged = "maybe" } }',
            "allow_privileged",
        ),
        (
            client() + 'plugin "nvidia" { config { fingerprint_period = "0s" } }',
            "fingerprint_period",
        ),
        (
            'server {\nenabled = true\nhealth_webhook {\nurl = "https://127.0.0.1:1"\nca_file = "/no/ca"\n}\n}',
            "ca_file",
        ),
    ],
    ids=["switch", "network", "port", "driver", "device", "file"],
)
def test_what_stops_the_agent_fails_validation(tmp_path, text, cause):
    file = tmp_path / "agent.hcl"
    file.write_text(configuration(tmp_path, text))
    with pytest.raises(ConfigError, match=cause):
        check_startup(load_text(file.read_text()))
    assert list(tmp_path.iterdir()) == [file]
    command = [sys.executable, "-m", "nomadpy", "agent", "-config", file]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert cause in done.stderr.partition("Error starting the agent")[2]


@given(strategies.text("01.:/,[]-* aG\n\u0663", max_size=20))
def test_any_text_is_read_or_rejected_with_the_options_name(text):
    for name, option in OPTIONS.items():
        option.read({})
        try:
            option.read({name: text})
        except ValueError as error:
            assert name in str(error)  # noqa: PT017


@pytest.mark.parametrize(
    "setting",
    [
        'reserved { cores = "9998-9999" }',
        'reserved { cores = "9999-9998" }',
        'reservable_cores = "9998,9999"',
    ],
)
def test_validation_warns_of_cores_that_the_host_lacks(setting):
    text = f'data_dir = "/data"\nclient {{\nenabled = true\nservers = ["a"]\n{setting}\n}}'
    (warning,) = check_startup(load_text(text))
    assert "cores that this host lacks: 9998-9999" in warning
