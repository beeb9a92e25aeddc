"""Encrypt backups in the age format (https://age-encryption.org/v1).

age authenticates each 64 KiB chunk and the end of the stream, so a modified or truncated backup is rejected, and memory
use does not depend on its size. The standard `age` program can decrypt a backup without nomadpy.

A key file is an age identity file. Its first key encrypts, and all of its keys decrypt, which allows rotation.
"""

import os
import stat
from collections.abc import Iterable
from pathlib import Path
from typing import IO, Any

lazy import pyrage
lazy from pyrage import IdentityError, RecipientError, x25519

from nomadpy.hcl.text_files import read_text
from nomadpy.runtime.errors import ConfigError, CorruptionError

MAGIC = b"age-encryption.org/"
MAX_KEY_FILE_BYTES = 64 << 10


class WrongKeyError(CorruptionError):
    """The file was encrypted with another key."""


class BackupKeys:
    """The keys of one key file."""

    def __init__(self, path: Path, text: str | None = None) -> None:
        """Raises ConfigError if the file is unreadable, accessible to other users, or not a key file.

        With `text`, nothing is read, and `path` only names the keys in errors.
        """
        self._path = path
        self._identities: list[Any] = []
        text = _read_private(path) if text is None else text
        for number, line in enumerate(text.splitlines(), 1):
            if (key := line.strip()) and not key.startswith("#"):
                try:
                    self._identities.append(x25519.Identity.from_str(key))
                except IdentityError:
                    raise ConfigError(
                        f"line {number} of the backup key file {path} is not a key (AGE-SECRET-KEY-1...)"
                    ) from None
        if not self._identities:
            raise ConfigError(f"the backup key file {path} contains no key")

    @property
    def keys(self) -> list[str]:
        """The keys, in the file's order."""
        return [str(identity) for identity in self._identities]

    def encrypt(self, source: IO[bytes], target: IO[bytes]) -> None:
        """Encrypt with the first key. Raises OSError."""
        try:
            pyrage.encrypt_io(source, target, [self._identities[0].to_public()])
        except pyrage.EncryptError as error:
            raise OSError(f"failed to write the encrypted backup: {error}") from error

    def decrypt(self, source: IO[bytes], target: IO[bytes]) -> None:
        """Raises CorruptionError, in which case `target` may hold partial data and must be discarded."""
        try:
            pyrage.decrypt_io(source, target, self._identities)
        except (pyrage.DecryptError, OSError) as error:
            if "No matching keys" in str(error):
                raise WrongKeyError(
                    f"no key in {self._path} decrypts it. Use the key file that the servers had when it was saved"
                ) from error
            raise CorruptionError(
                f"decryption failed, so it may be damaged or truncated: {error}"
            ) from error


def new_key() -> str:
    """Return a new key."""
    return str(x25519.Identity.generate())


def generate_key() -> str:
    """Return the contents of a new key file."""
    return f"# nomadpy backup key. Keep a copy outside the cluster.\n{new_key()}\n"


def read_keys(path: Path) -> list[str]:
    """Return the keys in a key file. Raises ConfigError."""
    return BackupKeys(path).keys


def recipient_of(key: str) -> str:
    """Return a key's public half, which only encrypts. Raises ConfigError, which does not quote the key."""
    try:
        return str(x25519.Identity.from_str(key).to_public())
    except IdentityError:
        raise ConfigError("a key must be an age identity (AGE-SECRET-KEY-1...)") from None


def is_recipient(text: str) -> bool:
    """Return whether `text` is the public half of a key."""
    try:
        x25519.Recipient.from_str(text)
    except RecipientError:
        return False
    return True


def is_encrypted(file: IO[bytes]) -> bool:
    """Return whether a file is in the age format, and rewind it."""
    file.seek(0)
    start = file.read(len(MAGIC))
    file.seek(0)
    return start == MAGIC


def encrypt_for(recipients: Iterable[str], source: IO[bytes], target: IO[bytes]) -> None:
    """Encrypt all of `source` into an empty file that each recipient's key opens. Raises OSError and CorruptionError."""
    # The library ignores a failed last write, as on a full disk, so a throwaway key reads the result back.
    own = new_key()
    names = dict.fromkeys([*recipients, recipient_of(own)])
    source.seek(0)
    try:
        pyrage.encrypt_io(source, target, list(map(pyrage.x25519.Recipient.from_str, names)))
    except pyrage.EncryptError as error:
        raise OSError(f"failed to write the encrypted snapshot: {error}") from error
    target.seek(0)
    with open(os.devnull, "wb") as nowhere:
        BackupKeys(Path("memory"), own).decrypt(target, nowhere)
    target.seek(0)


def _read_private(path: Path) -> str:
    try:
        with path.open("rb") as file:
            mode = stat.S_IMODE(os.fstat(file.fileno()).st_mode)
            data = file.read(MAX_KEY_FILE_BYTES + 1)
    except OSError as error:
        raise ConfigError(f"cannot read the backup key file {path}: {error.strerror}") from error
    if mode & 0o077:
        raise ConfigError(
            f"the backup key file {path} is accessible to other users (mode {mode:04o}). Run: chmod 600 {path}"
        )
    if len(data) > MAX_KEY_FILE_BYTES:
        raise ConfigError(f"the backup key file {path} is larger than {MAX_KEY_FILE_BYTES} bytes")
    try:
        return read_text(data)
    except ValueError:
        raise ConfigError(f"the backup key file {path} is not a text file") from None
