"""The `health_webhook` block rejects what cannot work, without quoting secrets."""

import pytest

from nomadpy.config.load import load_text
from nomadpy.runtime.errors import ConfigError

URL = 'url = "https://alerts.example.com/s3cret"\n'


def loaded(block: str):
    return load_text(f"server {{\n health_webhook {{\n{block}\n}}\n}}", dev=True)


@pytest.mark.parametrize(
    ("block", "error"),
    [
        ("max_backlog = 5", "url must be an https:// or http:// URL"),
        ('url = "alerts.example.com/s3cret"', "url must be an https:// or http:// URL"),
        ('url = "https://a:s3cret@b"\nheaders = { authorization = "x" }', "must not contain"),
        (URL + "max_backlog = 0", "max_backlog must be between 1 and 100000, not 0"),
        (URL + 'headers = { X-Key = "s3cret\\r\\nHost: b" }', "in the value of X-Key"),
        (URL + 'headers = { "Bearer s3cret" = "" }', "characters that HTTP does not allow"),
        (URL + 'headers = { Idempotency-Key = "s3cret" }', "must not set Idempotency-Key"),
    ],
)
def test_an_invalid_block_is_rejected_without_its_secret(block: str, error: str) -> None:
    with pytest.raises(ConfigError, match=error) as caught:
        loaded(block)
    assert "s3cret" not in str(caught.value)


def test_a_loaded_configuration_does_not_print_its_secrets() -> None:
    server = loaded(URL + 'headers = { X-Key = "s3cret" }').server
    assert server.health_webhook.headers == {"X-Key": "s3cret"}
    assert "s3cret" not in repr(server)
