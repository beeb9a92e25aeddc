"""Generate and store the node's WireGuard keys. The private keys never leave the host."""

import base64
from pathlib import Path

import msgspec
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.files.atomic_file import replace_file


class Key(msgspec.Struct, frozen=True, kw_only=True):
    """A key pair in base64, and the Unix time when it was generated."""

    private: str
    public: str
    created_ns: int

    def __repr__(self) -> str:
        """Omit the private key."""
        return f"Key({self.public})"


def generate(entropy: Entropy, now_ns: int) -> Key:
    """Return a new Curve25519 key pair."""
    # Clamp the key as `wg genkey` does (RFC 7748, section 5), so that it equals the one that the kernel reports.
    first, *middle, last = entropy.token_bytes(32)
    private = bytes([first & 248, *middle, last & 127 | 64])
    public = X25519PrivateKey.from_private_bytes(private).public_key().public_bytes_raw()
    return Key(
        private=base64.b64encode(private).decode(),
        public=base64.b64encode(public).decode(),
        created_ns=now_ns,
    )


def load(path: Path) -> list[Key]:
    """Return the stored keys, oldest first; none if the file is missing or damaged. Raises OSError."""
    try:
        return msgspec.json.decode(path.read_bytes(), type=list[Key])
    except FileNotFoundError, msgspec.DecodeError:
        return []


def store(path: Path, keys: list[Key]) -> None:
    """Store the keys. Raises OSError."""
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    replace_file(path, msgspec.json.encode(keys), 0o600)
