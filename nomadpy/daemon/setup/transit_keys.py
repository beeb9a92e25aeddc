"""Derive the keyring's key-encryption keys from a key in Vault's transit engine.

Each one is the HMAC of a constant under one version of the transit key. Every server therefore gets the same keys, none of
them is ever stored, and Vault is needed only while a server starts.
"""

import asyncio
import base64
from pathlib import Path

from nomadpy.agent.vault.client import (
    HttpTransport,
    Request,
    VaultClient,
    VaultRejectedError,
)
from nomadpy.agent.vault.operator_client import OperatorClient
from nomadpy.config.keyring import KeyringSettings, Transit
from nomadpy.pki.keyring import KEY_BYTES, Keyring, load_key_file
from nomadpy.runtime import logs
from nomadpy.runtime.errors import ConfigError, NomadError

log = logs.get(__name__)

MAX_VERSIONS = 32
"""How many of the transit key's newest versions can unwrap root keys, besides the configured one."""
RETRY_S = 60.0
_INPUT = base64.b64encode(b"nomadpy key-encryption key 1").decode()


def open_keyring(settings: KeyringSettings) -> Keyring:
    """Return the configured keyring. Raises ConfigError, also if Vault is unavailable."""
    return Keyring(
        load_key_file(Path(settings.file)) if settings.file else None,
        wrap_with_file=settings.active == "file",
        transit_keys=derive_keys(settings.transit) if settings.transit else (),
        wrap_with_transit=settings.active == "transit",
    )


def derive_keys(transit: Transit) -> list[bytes]:
    """Return the key of the configured version, followed by those of the other versions. Raises ConfigError."""
    vault = OperatorClient(transit.cluster, transit.token)
    try:
        newest, _ = _derive(vault, transit, 0)
        keys = [_derive(vault, transit, transit.key_version)[1]]
        for version in range(newest, max(newest - MAX_VERSIONS, 0), -1):
            try:
                keys.append(_derive(vault, transit, version)[1])
            except VaultRejectedError:
                # This and all older versions are below the key's min_encryption_version.
                break
    except NomadError as cause:
        hint = ""
        if cause.status == 403:
            hint = f'. The token must be valid and have "update" on {transit.hmac_path}'
        raise ConfigError(
            f'keyring "transit": cannot derive the key-encryption key: {cause.message}{hint}'
        ) from cause
    return list(dict.fromkeys(keys))


def _derive(vault: OperatorClient, transit: Transit, version: int) -> tuple[int, bytes]:
    """Version 0 is the newest. Return the actual version and its key."""
    body = {"input": _INPUT, "algorithm": "sha2-256", "key_version": version}
    text = str(vault.write(transit.hmac_path, body).data.get("hmac"))
    try:
        _, number, encoded = text.split(":")
        derived = int(number.removeprefix("v")), base64.b64decode(encoded, validate=True)
    except ValueError:
        derived = 0, b""
    if len(derived[1]) != KEY_BYTES:
        raise ConfigError(f"{transit.hmac_path} did not return an HMAC")
    return derived


async def renew_token(transit: Transit) -> None:
    """Keep the token valid for the server's next start. Returns if it never expires or cannot be renewed."""
    client = VaultClient(HttpTransport(transit.cluster))
    request = Request("PUT", "auth/token/renew-self", "", "{}", transit.token, transit.namespace)
    try:
        while True:
            try:
                auth = (await client.call(request)).auth
            except VaultRejectedError as cause:
                # Vault returns 400 for a token without a lease, such as a root token.
                report = log.info if cause.status == 400 else log.error
                report("cannot renew the keyring's Vault token", error=cause.message)
                return
            except NomadError as cause:
                log.warning("failed to renew the keyring's Vault token", error=cause.message)
                await asyncio.sleep(RETRY_S)
                continue
            if auth is None or auth.lease_duration <= 0:
                return
            await asyncio.sleep(max(auth.lease_duration / 3, 1.0))
    finally:
        await client.transport.close()
