"""The errors of backups and restores."""

from nomadpy.runtime.errors import DefiniteError

UNDECRYPTABLE = "ciphertext verification failed"
"""Part of restic's message when a key does not match a file."""


class BackupError(DefiniteError):
    """A backup or restore failed."""

    code = "volume-backup"
