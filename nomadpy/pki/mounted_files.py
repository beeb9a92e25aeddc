"""Encrypt the files of an `image_mount`, so that a node that only stores the image cannot read them.

The image has one file: an initialization vector, then a compressed tar archive under AES-256-CTR. It needs no
authentication, because the job pins the image's digest. The key is in the job, which only its own nodes can read.
"""

import hashlib
import re
from typing import IO

lazy from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

SEALED_FILE = "sealed"
"""The file's name, in the image's root directory."""
IV_BYTES = 16

_NAME_PREFIX = "sealed-"
_KEY = re.compile(r"[0-9a-f]{64}")
_CHUNK_BYTES = 1 << 20


def key_for(tree_digest: str) -> str:
    """Derive the key from the contents, so that every checkout finds the same image and job without shared state."""
    return hashlib.sha256(f"key {tree_digest}".encode()).hexdigest()


def name_for(tree_digest: str) -> str:
    """Return the image's name, which does not reveal the key."""
    return _NAME_PREFIX + hashlib.sha256(f"name {tree_digest}".encode()).hexdigest()[:32]


def is_key(text: str) -> bool:
    """Whether a text has the form of a key."""
    return bool(_KEY.fullmatch(text))


def encrypt(key: str, iv: bytes, source: IO[bytes], target: IO[bytes]) -> None:
    """iv: IV_BYTES random bytes. Raises OSError."""
    target.write(iv)
    _apply_cipher(key, iv, source, target)


def decrypt(key: str, source: IO[bytes], target: IO[bytes]) -> None:
    """A wrong key yields random bytes. Raises OSError, and ValueError if the source has no initialization vector."""
    _apply_cipher(key, source.read(IV_BYTES), source, target)


def _apply_cipher(key: str, iv: bytes, source: IO[bytes], target: IO[bytes]) -> None:
    cipher = Cipher(algorithms.AES(bytes.fromhex(key)), modes.CTR(iv)).encryptor()
    while chunk := source.read(_CHUNK_BYTES):
        target.write(cipher.update(chunk))
