"""Load the CA certificates configured for metrics sources."""

from __future__ import annotations

from pathlib import Path

import msgspec

from nomadpy.pki.pem import plain_pem
from nomadpy.runtime.errors import ConfigError
from nomadpy.server.settings import ServerSettings


def with_authorities(settings: ServerSettings) -> ServerSettings:
    """The settings with the text of each `ca_file`. Raises ConfigError."""
    autoscaler = settings.autoscaler
    if autoscaler is None:
        return settings
    apm = dict(autoscaler.apm)
    for name, source in apm.items():
        if source.ca_file:
            try:
                text = plain_pem(Path(source.ca_file).read_bytes()).decode("ascii")
            except (OSError, ValueError) as cause:
                raise ConfigError(
                    f"server.autoscaler.apm.{name}: cannot read config.ca_cert: {cause}"
                ) from cause
            apm[name] = msgspec.structs.replace(source, ca_pem=text)
    return msgspec.structs.replace(
        settings, autoscaler=msgspec.structs.replace(autoscaler, apm=apm)
    )
