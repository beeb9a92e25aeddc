"""`client { volume_backups { ... } }`: the restic repository for host volume backups."""

import os
import re
from collections.abc import Iterator

import msgspec

_REMOTE = re.compile(r"(s3|sftp|rest|b2|azure|gs|swift|rclone):.+")


class VolumeBackupsBlock(msgspec.Struct, frozen=True, kw_only=True):
    """A nomadpy extension. Each namespace gets a repository below `repository`.

    `environment` has restic's variables for the storage service, such as its credentials.
    """

    repository: str = ""
    password_file: str = ""
    environment: dict[str, str] = {}

    def __repr__(self) -> str:
        """Omit the settings, which have credentials."""
        return "VolumeBackupsBlock(...)"


def volume_backups_errors(block: VolumeBackupsBlock) -> Iterator[str]:
    """Yield each error, starting with the setting's name."""
    if not os.path.isabs(block.repository) and not _REMOTE.fullmatch(block.repository):
        yield 'repository must be an absolute path or a restic location, such as "s3:s3.amazonaws.com/bucket"'
    if not os.path.isabs(block.password_file):
        yield "password_file must be the absolute path of a file with the repository's password"
    for name, value in block.environment.items():
        if not re.fullmatch(r"[A-Za-z_]\w*", name, re.ASCII) or "\0" in value:
            yield f"environment has an invalid name or value for {name!r}"
        elif name.startswith(("RESTIC_REPOSITORY", "RESTIC_PASSWORD")):
            yield f"environment cannot set {name}; use repository and password_file"
