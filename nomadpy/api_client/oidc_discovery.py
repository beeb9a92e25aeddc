"""Read an OIDC provider's discovery document."""

import http.client
import urllib.request

import msgspec

from nomadpy.api_client.errors import CliError
from nomadpy.runtime.network.http_proxy import route
from nomadpy.runtime.network.urllib_proxy import ProxyHandler

_TIMEOUT_S = 10
_MAX_BYTES = 1024 * 1024


class _Document(msgspec.Struct):
    scopes_supported: list[str]


def supported_scopes(issuer: str) -> list[str]:
    """Return the scopes that the provider at an HTTP or HTTPS URL lists. Raises CliError."""
    url = f"{issuer.rstrip('/')}/.well-known/openid-configuration"
    opener = urllib.request.build_opener(ProxyHandler())
    try:
        with opener.open(url, timeout=_TIMEOUT_S) as response:
            return msgspec.json.decode(response.read(_MAX_BYTES), type=_Document).scopes_supported
    except (OSError, ValueError, http.client.HTTPException, msgspec.DecodeError) as error:
        raise CliError(
            f"Cannot read the provider's scopes from {url}{route(url)}: {error}"
        ) from error
