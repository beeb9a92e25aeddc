"""Query when a CA wants a certificate renewed: ACME Renewal Information (RFC 9773)."""

import asyncio
import base64
import datetime
import zlib
from typing import NamedTuple

from cryptography import x509
lazy import requests

from nomadpy import __version__
from nomadpy.config.integrations.acme import AcmeBlock
from nomadpy.pki.pem import plain_path
from nomadpy.runtime import logs
from nomadpy.runtime.network.http_proxy import route, without_logins
lazy from nomadpy.runtime.network.requests_proxy import follow_proxy_rule

log = logs.get(__name__)

DEFAULT_RECHECK_S = 6 * 3600
_MIN_RECHECK_S, _MAX_RECHECK_S = 60, 86_400
_ERROR_RECHECK_S = 3600
_TIMEOUT_S = 15


class Advice(NamedTuple):
    """renew_ns: a time in the CA's suggested window, or None if it suggests none."""

    renew_ns: int | None
    recheck_s: int = DEFAULT_RECHECK_S


def certificate_id(chain_pem: str) -> str:
    """Return the identifier of a chain's first certificate, or "" if it does not name its issuer's key."""
    leaf = x509.load_pem_x509_certificate(chain_pem.encode())
    try:
        issuer_key = leaf.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value
    except x509.ExtensionNotFound:
        return ""
    serial = leaf.serial_number.to_bytes(leaf.serial_number.bit_length() // 8 + 1, signed=True)
    parts = (issuer_key.key_identifier or b"", serial)
    return ".".join(base64.urlsafe_b64encode(part).decode().rstrip("=") for part in parts)


async def fetch(settings: AcmeBlock, chain_pem: str) -> Advice:
    """Return the CA's advice. A failure is only logged, because the regular renewal still applies."""
    try:
        return await asyncio.to_thread(_query, settings, certificate_id(chain_pem))
    except (OSError, ValueError, KeyError, TypeError, OverflowError) as error:
        reason = without_logins(str(error)) + route(settings.directory)
        log.warning("failed to fetch ACME renewal information", error=reason)
        return Advice(None, _ERROR_RECHECK_S)


def _query(settings: AcmeBlock, identifier: str) -> Advice:
    def get(url: str) -> requests.Response:
        with follow_proxy_rule(requests.Session()) as session:
            response = session.get(
                url,
                headers={"User-Agent": f"nomadpy/{__version__}"},
                verify=plain_path(settings.ca_file) or True,
                timeout=_TIMEOUT_S,
            )
        response.raise_for_status()
        return response

    directory = get(settings.directory).json()
    if not identifier or "renewalInfo" not in directory:
        return Advice(None, _MAX_RECHECK_S)
    response = get(f"{str(directory['renewalInfo']).rstrip('/')}/{identifier}")
    window = response.json()["suggestedWindow"]
    start_s, end_s = (
        datetime.datetime.fromisoformat(window[edge]).timestamp() for edge in ("start", "end")
    )
    if end_s <= start_s:
        raise ValueError("the suggested window is empty")
    # Every query and every leader picks the same point, so that repeated draws do not favor the start.
    renew_s = start_s + (end_s - start_s) * zlib.crc32(identifier.encode()) / 2**32
    delay = response.headers.get("Retry-After", "")
    recheck_s = int(delay) if delay.isdecimal() else DEFAULT_RECHECK_S
    return Advice(int(renew_s * 1e9), min(max(recheck_s, _MIN_RECHECK_S), _MAX_RECHECK_S))
