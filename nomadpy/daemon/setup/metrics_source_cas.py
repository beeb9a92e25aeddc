"""Load the CA certificates configured for metrics sources and the health webhook."""

from pathlib import Path

import msgspec

from nomadpy.pki.pem import plain_pem
from nomadpy.runtime.errors import ConfigError
from nomadpy.server.kernel.settings import ServerSettings


def with_authorities(settings: ServerSettings) -> ServerSettings:
    """The settings with the text of each `ca_file`. Raises ConfigError."""
    webhook = settings.health_webhook
    if webhook is not None and webhook.ca_file:
        text = _read(webhook.ca_file, "server.health_webhook: cannot read ca_file")
        webhook = msgspec.structs.replace(webhook, ca_pem=text)
        settings = msgspec.structs.replace(settings, health_webhook=webhook)
    autoscaler = settings.autoscaler
    if autoscaler is None:
        return settings
    apm = dict(autoscaler.apm)
    for name, source in apm.items():
        if source.ca_file:
            text = _read(
                source.ca_file, f"server.autoscaler.apm.{name}: cannot read config.ca_cert"
            )
            apm[name] = msgspec.structs.replace(source, ca_pem=text)
    return msgspec.structs.replace(
        settings, autoscaler=msgspec.structs.replace(autoscaler, apm=apm)
    )


def _read(path: str, failure: str) -> str:
    try:
        return plain_pem(Path(path).read_bytes()).decode("ascii")
    except (OSError, ValueError) as cause:
        raise ConfigError(f"{failure}: {cause}") from cause
