"""Write and read the archives that hosts unpack. They use gzip, because every host's tar reads it."""

import tarfile
from pathlib import Path

from nomadpy.api_client.errors import CliError

LEVEL = 6
MTIME = 946_684_800
"""The time of nomadpy's own files. Bytecode records it, and tar warns about one that is ahead of the host's clock."""
MAX_MB = 300
"""An archive is uploaded in one message, which both ends hold in memory."""


def write(directory: Path, path: Path) -> None:
    """Pack a directory's contents, readable by everyone. An interruption leaves no file at `path`. Raises OSError."""
    partial = path.with_name(f".{path.name}.partial")
    with tarfile.open(partial, "w:gz", compresslevel=LEVEL, format=tarfile.GNU_FORMAT) as archive:
        archive.add(directory, ".", filter=_for_hosts)
    partial.replace(path)


def read(path: Path) -> bytes:
    """Raises CliError."""
    try:
        if path.stat().st_size > MAX_MB << 20:
            raise CliError(f"{path} is larger than {MAX_MB} MiB. Delete it, and download it again.")
        return path.read_bytes()
    except OSError as error:
        raise CliError(f"Cannot read {path}: {error.strerror}.") from error


def _for_hosts(member: tarfile.TarInfo) -> tarfile.TarInfo:
    mode = 0o755 if member.mode & 0o100 else 0o644
    return member.replace(mode=mode, uid=0, gid=0, uname="root", gname="root", deep=False)
