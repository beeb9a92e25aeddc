"""Give the backup policy's repositories a second key file that is cheap to open.

Each run of restic spends about half a CPU second and up to 60 MB on scrypt, to slow down password guessing. The policy's password
is 256 random bits, so that adds no protection. restic has no option for the cost, but reads it from the key file, and tries
those files in the order in which S3 lists them. The format is in the section "Keys, Encryption and MAC" of restic's design.
"""

from __future__ import annotations

import asyncio
import hashlib
import hmac
import io
import itertools
import re
from collections.abc import Awaitable, Callable, Mapping

import msgspec
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.poly1305 import Poly1305

from nomadpy.agent.volumes.backups.repository_files import s3_location
from nomadpy.backups.access import CHECK_TIMEOUT_S, in_thread
from nomadpy.backups.layout import VOLUMES
from nomadpy.runtime import logs
from nomadpy.runtime.errors import NomadError

log = logs.get(__name__)

_FIRST = "0000"
"""How the file's name starts. The name must be the digest of its contents."""
_COST, _BLOCK_SIZE = 1024, 8

_checked: set[str] = set()


async def add_fast_key(
    environment: Mapping[str, str], restic: Callable[..., Awaitable[bytes]]
) -> None:
    """Add the key to an existing repository, unless it has one or its password could be guessed. A failure is only logged."""
    url, password = environment["RESTIC_REPOSITORY"], environment.get("RESTIC_PASSWORD", "")
    is_generated = (
        re.fullmatch(r"[0-9a-f]{64}", password)
        and url.rpartition("/")[0].endswith(f"/{VOLUMES}")
        and not environment["RESTIC_PASSWORD_FILE"]
    )
    if url in _checked or not is_generated or (location := s3_location(environment)) is None:
        return
    bucket, prefix = location
    try:
        names = (await restic("list", "keys", "--no-lock")).decode().split()
        if not any(name.startswith(_FIRST) for name in names):
            master_key = msgspec.json.decode(await restic("cat", "masterkey", "--no-lock"))
            data = await asyncio.to_thread(
                _key_file, password.encode(), msgspec.json.encode(master_key)
            )
            key = f"{prefix}keys/{hashlib.sha256(data).hexdigest()}"
            await in_thread(
                lambda: bucket.upload(key, io.BytesIO(data)), bucket.url(prefix), CHECK_TIMEOUT_S
            )
        _checked.add(url)
    except (NomadError, OSError, msgspec.DecodeError) as error:
        log.warning("failed to add a faster key to the backup repository", error=str(error))


def _key_file(password: bytes, master_key: bytes) -> bytes:
    """The result is deterministic, so nodes that do this concurrently write the same object."""
    salt, nonce = (hmac.digest(master_key, use, "sha512") for use in (b"salt", b"nonce"))
    nonce, keys = nonce[:16], hashlib.scrypt(password, salt=salt, n=_COST, r=_BLOCK_SIZE, p=1)

    def encrypt(key: bytes, data: bytes) -> bytes:
        return Cipher(algorithms.AES(key), modes.CTR(nonce)).encryptor().update(data)

    sealed = encrypt(keys[:32], master_key)
    # The first block of a key stream is the encrypted nonce, which Poly1305-AES needs.
    tag = Poly1305.generate_tag(keys[48:] + encrypt(keys[32:48], bytes(16)), sealed)
    fields = {
        "kdf": "scrypt",
        "N": _COST,
        "r": _BLOCK_SIZE,
        "p": 1,
        "salt": salt,
        "data": nonce + sealed + tag,
    }
    files = (
        msgspec.json.encode({**fields, "username": f"nomadpy-{number}"})
        for number in itertools.count()
    )
    return next(file for file in files if hashlib.sha256(file).hexdigest().startswith(_FIRST))
