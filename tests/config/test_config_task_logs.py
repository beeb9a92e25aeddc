"""The `client { task_logs }` block."""

import json

import msgspec
import pytest

from nomadpy.config.load import load_text
from nomadpy.daemon.diagnostics.agent_self import shown_config
from nomadpy.runtime.errors import ConfigError


def loaded(inner):
    return load_text(
        'data_dir = "/srv/nomadpy"\nbind_addr = "127.0.0.1"\n'
        f'client {{\n enabled = true\n servers = ["127.0.0.1"]\n task_logs {{\n{inner}\n}}\n}}\n'
    )


def test_logs_are_retained_for_seven_days_and_not_shipped_by_default():
    block = loaded("").client.task_logs
    assert (block.retention.max_age, block.retention.max_bytes) == (168 * 3600 * 10**9, 1 << 30)
    assert (block.otlp, block.syslog) == (None, None)


def test_otlp_headers_are_loaded_but_not_shown_by_the_api():
    config = loaded('otlp {\n endpoint = "https://logs"\n headers = { X-Tenant = "hunter2" }\n}')
    assert config.client.task_logs.otlp.headers == {"X-Tenant": "hunter2"}
    assert "hunter2" not in json.dumps(
        msgspec.to_builtins(shown_config(config, http="127.0.0.1:4646", rpc="127.0.0.1:4647"))
    )


@pytest.mark.parametrize(
    ("inner", "message"),
    [
        ('retention { max_size = "lots" }', "retention.max_size 'lots' is not a valid size"),
        ('retention { max_size = "10" }', "at least 1MiB"),
        ('retention { max_age = "-1h" }', "must not be negative"),
        ("retention { min_free_percent = 100 }", "from 0 to below 100"),
        ("otlp {}", "otlp.endpoint must be a URL"),
        ('otlp { endpoint = "localhost:4318" }', "must be a URL"),
        ('otlp { endpoint = "https://me:hunter2@logs" }', "without credentials"),
        ('otlp {\n endpoint = "http://logs"\n ca_file = "/ca.pem"\n}', "no effect without TLS"),
        ('otlp {\n endpoint = "http://logs"\n headers = { A = "hunter2\\n" }\n}', "printable"),
        ('syslog { address = "logs:514" }', "tcp://, tls:// or udp://"),
        ('syslog { address = "tcp://logs:99999" }', "tcp://, tls:// or udp://"),
        ('syslog {\n address = "tls://logs"\n cert_file = "/c.pem"\n}', "set together"),
        ('syslog {\n address = "tcp://logs"\n facility = "kern"\n}', "must be one of user"),
        ('syslog {\n address = "udp://logs"\n max_message_bytes = 70000\n}', "65000 for UDP"),
    ],
)
def test_invalid_settings_are_rejected_with_their_line_and_without_secrets(inner, message):
    with pytest.raises(ConfigError, match=rf":\d+: client\.task_logs\..*{message}") as raised:
        loaded(inner)
    assert "hunter2" not in str(raised.value)
