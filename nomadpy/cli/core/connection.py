"""Read the agent's address and the caller's credentials from flags, the environment and named contexts."""

from nomadpy.api_client.client import Settings
from nomadpy.api_client.settings import resolve_settings
from nomadpy.cli.core.flags import Options


def settings_from(options: Options) -> Settings:
    """See `resolve_settings`."""
    return resolve_settings(options.given)
