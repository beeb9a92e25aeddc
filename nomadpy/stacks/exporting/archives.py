"""Write and check an export's archives. They are never unpacked on this machine."""

import gzip
import hashlib
import io
import tarfile
import zlib
from pathlib import Path

from nomadpy.api_client.errors import CliError
from nomadpy.models.allocations.written_file import WrittenFile
from nomadpy.models.nodes.volume_transfer import ARCHIVE_ROOT
from nomadpy.runtime.archives.bounded_tar import BoundedTarFile
from nomadpy.runtime.printable import one_line

MAX_ENTRIES = 2_000_001
"""As many as a node captures, and the root."""
_PLAIN_TYPES = (
    tarfile.REGTYPE,
    tarfile.DIRTYPE,
    tarfile.SYMTYPE,
    tarfile.LNKTYPE,
    tarfile.FIFOTYPE,
)
_DAMAGE = (tarfile.TarError, gzip.BadGzipFile, zlib.error, EOFError, RecursionError, ValueError)


def file_archive(file: WrittenFile, name: str, time_s: int) -> bytes:
    """Return a written file in the form of a volume's archive."""
    root = tarfile.TarInfo(ARCHIVE_ROOT)
    root.type = tarfile.DIRTYPE
    root.mode = 0o755
    root.mtime = time_s

    content = file.content or b""
    member = tarfile.TarInfo(f"{ARCHIVE_ROOT}/{name}")
    member.mtime = time_s
    member.uid = file.user
    member.gid = file.group
    member.mode = file.mode & 0o777
    member.size = len(content)

    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w:gz") as archive:
        archive.addfile(root)
        archive.addfile(member, io.BytesIO(content))
    return packed.getvalue()


def check_archive(path: Path, file_name: str = "") -> int:
    """Read an archive to its end, and return the number of its entries. Raises CliError and OSError.

    Whatever unpacks it later, it creates nothing outside of its root, and no device. file_name: a regular file that it must have.
    """
    types: dict[bytes, bytes] = {}
    try:
        with (
            gzip.GzipFile(path) as stream,
            BoundedTarFile.open(fileobj=stream, mode="r:") as archive,
        ):
            while member := archive.next():
                if problem := _problem(member, types):
                    raise tarfile.TarError(f"{member.name[:200]!r} {problem}")
                types[_digest(member.name)] = member.type
                archive.forget_entries()
            # `tarfile` takes a damaged header for the end. This also verifies gzip's checksum.
            while rest := stream.read(1 << 20):
                if rest.strip(b"\0"):
                    raise tarfile.TarError("it has data after its last entry")
        mounted_type = types.get(_digest(f"{ARCHIVE_ROOT}/{file_name}"))
        if file_name and mounted_type not in (tarfile.REGTYPE, tarfile.LNKTYPE):
            raise tarfile.TarError(f"{file_name!r} is not a regular file")
    except _DAMAGE as error:
        raise CliError(one_line(f"The archive {path.name} is invalid: {error}.")) from error
    return len(types)


def _digest(name: str) -> bytes:
    """Return a key of fixed size, because names can be megabytes long and compress to almost nothing."""
    return hashlib.sha256(name.encode(errors="surrogatepass")).digest()


def _problem(member: tarfile.TarInfo, earlier: dict[bytes, bytes]) -> str:
    parent, _, name = member.name.rpartition("/")
    if not earlier:
        return "" if member.name == ARCHIVE_ROOT and member.isdir() else "is not its root directory"
    if earlier.get(_digest(parent)) != tarfile.DIRTYPE or name in ("", ".", ".."):
        return "is not in one of its directories"
    if _digest(member.name) in earlier:
        return "occurs twice"
    if member.type not in _PLAIN_TYPES:
        return "is a device or another special file"
    if member.islnk() and earlier.get(_digest(member.linkname)) != tarfile.REGTYPE:
        return "is a hard link to something other than one of its files"
    return f"exceeds the limit of {MAX_ENTRIES:,} entries" if len(earlier) >= MAX_ENTRIES else ""
