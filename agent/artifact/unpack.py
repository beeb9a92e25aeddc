"""Extract an untrusted archive into an empty staging directory.

Paths and links must stay inside the directory, devices and pipes are rejected, and setuid bits are dropped. Files
and bytes are counted as they are written, so a decompression bomb cannot fill the disk.
"""

import bz2
import gzip
import lzma
import os
import posixpath
import stat
import tarfile
import zipfile
import zlib
from collections.abc import Callable
from pathlib import Path
from typing import IO

from nomadpy.agent.artifact.settings import ArtifactError, ArtifactSettings
from nomadpy.runtime.archives.bounded_tar import BoundedTarFile, TooManyEntriesError
from nomadpy.runtime.files.presence import exists

_CHUNK = 1 << 20
# PowerShell 5 uses backslashes as path separators in zip archives.
_WINDOWS_CREATE_SYSTEM = 0
_TARS = {
    "tar": "",
    "tar.gz": "gz",
    "tgz": "gz",
    "tar.bz2": "bz2",
    "tbz2": "bz2",
    "tar.xz": "xz",
    "txz": "xz",
}
_SINGLE: dict[str, Callable[[Path], IO[bytes]]] = {
    "gz": gzip.open,  # type: ignore[dict-item]
    "bz2": bz2.open,
    "xz": lzma.open,
}
KINDS = (*_TARS, "zip", *_SINGLE)
"""Longer suffixes first."""
_NOT_READ = ("tar.zst", "tzst", "zst")
_ERRORS = (
    tarfile.TarError,
    zipfile.BadZipFile,
    zipfile.LargeZipFile,
    zlib.error,
    lzma.LZMAError,
    EOFError,
    KeyError,  # a hard link to a file that the archive does not have
    OSError,
    ValueError,
    NotImplementedError,
    RuntimeError,
)
"""The errors raised for corrupt, encrypted or unsupported archives."""


def kind_of(file_name: str, wanted: str) -> str:
    """Detect the archive type from the file name; "" for none. wanted: the `archive` option. Raises ArtifactError."""
    if wanted.lower() in ("false", "0", "f"):
        return ""
    name = (
        wanted.lower() if wanted and wanted.lower() not in ("true", "1", "t") else file_name.lower()
    )
    for kind in (*_NOT_READ, *KINDS):
        if name == kind or name.endswith(f".{kind}"):
            if kind in _NOT_READ:
                raise ArtifactError(f"{kind} archives are not supported: use tar.gz or tar.xz")
            return kind
    if wanted and wanted.lower() not in ("true", "1", "t"):
        raise ArtifactError(f"invalid archive = {wanted!r}: use {', '.join(KINDS)}, or false")
    return ""


def unpack(
    archive: Path, kind: str, file_name: str, into: Path, settings: ArtifactSettings
) -> None:
    """Extract to `into`, an empty directory that only the agent can write to. Blocks. Raises ArtifactError."""
    target = _Target(into, settings)
    try:
        if kind == "zip":
            _unzip(archive, target)
        elif kind in _TARS:
            _untar(archive, _TARS[kind], target, settings.most_files)
        else:
            suffix = f".{kind}"
            has_suffix = file_name.lower().endswith(suffix)
            with _SINGLE[kind](archive) as source:
                target.file(file_name[: -len(suffix)] if has_suffix else file_name, 0o644, source)
        target.check_links()
    except TooManyEntriesError as cause:
        raise _too_many_files(settings) from cause
    except _ERRORS as cause:
        raise ArtifactError(
            f"cannot extract the archive: {cause or type(cause).__name__}"
        ) from cause


def _too_many_files(settings: ArtifactSettings) -> ArtifactError:
    return ArtifactError(
        f"the archive has more than {settings.most_files:,} files, the limit set by "
        "artifact.decompression_file_count_limit"
    )


class _Target:
    """Writes archive entries, counting files and bytes against the limits."""

    def __init__(self, root: Path, settings: ArtifactSettings) -> None:
        self._root = root
        self._settings = settings
        self._files = 0
        self._bytes = 0
        self._links: list[Path] = []

    def directory(self, name: str, mode: int) -> None:
        path, relative = self._prepare_path(name)
        if not path.is_dir():
            _create_directory(path)
        if relative and not path.is_symlink():
            path.chmod(mode & 0o755 | 0o700)

    def file(self, name: str, mode: int, source: IO[bytes]) -> None:
        path, _ = self._prepare_path(name)
        path.unlink(missing_ok=True)
        handle = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW, 0o600)
        with os.fdopen(handle, "wb") as target:
            while data := source.read(_CHUNK):
                self._bytes += len(data)
                if self._bytes > self._settings.most_unpacked_bytes:
                    raise ArtifactError(
                        f"the archive expands to more than {self._settings.most_unpacked_bytes:,} "
                        "bytes, the limit set by artifact.decompression_size_limit"
                    )
                target.write(data)
            # A private file stays private. Only the owner may write, and setuid bits are dropped.
            os.fchmod(target.fileno(), mode & 0o755 | 0o400)

    def link(self, name: str, leads_to: str) -> None:
        path, relative = self._prepare_path(name)
        end = posixpath.normpath(posixpath.join(posixpath.dirname(relative), leads_to))
        if leads_to.startswith("/") or end == ".." or end.startswith("../"):
            raise ArtifactError(f"link {name!r} points outside the archive, to {leads_to!r}")
        path.unlink(missing_ok=True)
        path.symlink_to(leads_to)
        self._links.append(path)

    def check_links(self) -> None:
        """Check for links that look harmless individually but escape when chained."""
        root = os.path.realpath(self._root)
        for link in self._links:
            if link.is_symlink() and os.path.commonpath([root, os.path.realpath(link)]) != root:
                raise ArtifactError(f"link {link.name!r} points outside the archive")

    def _prepare_path(self, name: str) -> tuple[Path, str]:
        """Return an entry's destination, creating its parent directories."""
        self._files += 1
        if self._files > self._settings.most_files:
            raise _too_many_files(self._settings)
        parts = [part for part in name.split("/") if part not in ("", ".")]
        if ".." in parts or name.startswith("/") or "\0" in name:
            raise ArtifactError(f"archive entry {name!r} would be written outside the destination")
        parent = self._root
        for part in parts[:-1]:
            parent = parent / part
            if not parent.is_symlink() and not exists(parent):
                _create_directory(parent)
            if parent.is_symlink() or not parent.is_dir():
                raise ArtifactError(
                    f"archive entry {name!r} cannot be extracted: its parent is a symlink or a file"
                )
        return (parent / parts[-1] if parts else parent), "/".join(parts)


def _create_directory(path: Path) -> None:
    """Create a directory that the task's user can enter, regardless of the umask."""
    path.mkdir()
    path.chmod(0o755)


def _untar(archive: Path, compression: str, target: _Target, max_entries: int) -> None:
    with BoundedTarFile.open(archive, f"r:{compression}") as tar:  # type: ignore[call-overload]
        tar.max_entries = max_entries
        for member in tar:
            if member.isdir():
                target.directory(member.name, member.mode)
            elif member.issym():
                target.link(member.name, member.linkname)
            elif member.isreg() or member.islnk():
                source = tar.extractfile(member)
                if source is None:
                    raise ArtifactError(f"the archive has no content for {member.name!r}")
                with source:
                    target.file(member.name, member.mode, source)
            else:
                raise ArtifactError(
                    f"archive entry {member.name!r} is a device or pipe, which is not allowed"
                )


def _unzip(archive: Path, target: _Target) -> None:
    with zipfile.ZipFile(archive) as packed:
        for member in packed.infolist():
            mode = member.external_attr >> 16
            name = member.filename
            if member.create_system == _WINDOWS_CREATE_SYSTEM:
                name = name.replace("\\", "/")
            if name.endswith("/"):
                target.directory(name, mode & 0o777 or 0o755)
                continue
            with packed.open(member) as source:
                if stat.S_ISLNK(mode):
                    target.link(name, os.fsdecode(source.read(4096)))
                else:
                    target.file(name, mode & 0o777 or 0o644, source)
