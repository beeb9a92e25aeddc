"""The `usage_history` and `tracing` blocks."""

import pytest

from nomadpy.config.load import load_text
from nomadpy.runtime.errors import ConfigError

SERVER = 'data_dir = "/d"\nbind_addr = "127.0.0.1"\nserver { enabled = true }\n'
ENDPOINT = 'otlp_endpoint = "http://127.0.0.1:4318"'


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ('usage_history { max_size = "1MB" }', ":4: usage_history.max_size must be 4MiB to 1GiB"),
        ('usage_history { max_size = "big" }', "is not a valid size"),
        ('tracing { otlp_endpoint = "127.0.0.1:4317" }', "must be an http:// or https:// URL"),
        ('tracing { otlp_endpoint = "http://a:hunter2@127.0.0.1" }', "without credentials"),
        ('tracing { otlp_endpoint = "http://127.0.0.1?key=hunter2" }', "or a query"),
        ('tracing { headers = { key = "hunter2" } }', "tracing requires otlp_endpoint"),
        (f'tracing {{\n{ENDPOINT}\nheaders = {{ key = "hunter2\\n" }}\n}}', "printable ASCII"),
    ],
)
def test_invalid_settings_are_rejected_without_quoting_secrets(text, error):
    with pytest.raises(ConfigError, match=error) as raised:
        load_text(SERVER + text)
    assert "hunter2" not in str(raised.value)
