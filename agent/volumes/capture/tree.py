"""List and open the files of a volume while its tasks change them. Everything blocks, and raises OSError or CopyError.

Paths are resolved one component at a time and never through a symlink, and only regular files are opened.
"""

import contextlib
import errno
import glob
import hashlib
import os
import stat
from collections.abc import Callable, Iterator
from pathlib import Path

import msgspec

from nomadpy.agent.volumes.capture.errors import CopyError
from nomadpy.agent.volumes.capture.files import content_digest, opened
from nomadpy.runtime import libc
from nomadpy.runtime.clock import SystemClock

SETTLE_NS = 500_000_000
"""A timestamp this old cannot be assigned again, and the direct I/O that set it has normally completed."""
MAX_DEPTH = 256
MAX_ENTRIES = 2_000_000
MAX_LISTING_BYTES = 512 << 20
DIRECTORY = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
_SECOND = 1_000_000_000
_REPLACED = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.EINVAL, errno.ENODATA, errno.ESTALE)
# These update a file's timestamps at the first write to a clean page of a mapping.
_TRACK_MAPPINGS = ("ext3", "ext4", "xfs", "btrfs")


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A file of any type. The root's path is empty. Replicas store this struct, so new fields go last and need defaults.

    version: `KEY-STAMP` for a regular file. The key identifies the inode, and the stamp its contents. target: of a symlink.
    """

    path: bytes
    mode: int
    uid: int
    gid: int
    mtime_s: int
    mtime_fraction_ns: int
    ctime_ns: int
    inode: int
    links: int
    size: int
    device: int
    version: str
    target: bytes
    xattrs: tuple[tuple[bytes, bytes], ...]

    def matches(self, status: os.stat_result) -> bool:
        """Whether this is the same file, with no sign of a change."""
        return (
            self.ctime_ns == status.st_ctime_ns
            and self.inode == status.st_ino
            and self.size == status.st_size
        )


class Listing(msgspec.Struct):
    """A volume's entries, parents first, from a scan that began at `time_ns`.

    recent: the paths that could change again without getting a new timestamp. digests: the contents of the files whose
    timestamps prove nothing.
    """

    time_ns: int = 0
    entries: dict[bytes, Entry] = {}
    recent: set[bytes] = set()
    digests: dict[bytes, str] = {}
    allocated_bytes: int = 0


def key_of(version: str) -> str:
    """Return the part that all versions of a file share."""
    return version.partition("-")[0]


def unique_version(version: str) -> str:
    """Name contents that no timestamp identifies."""
    return f"{key_of(version)}-{os.urandom(8).hex()}"  # noqa: TID251 - its own process, no Entropy


def xattr_names(path: bytes) -> list[str]:
    """List a file's extended attributes, except for its SELinux label, which belongs to the host."""
    try:
        names = os.listxattr(path, follow_symlinks=False)
    except OSError as error:
        if error.errno != errno.ENOTSUP:
            raise
        return []
    return sorted(name for name in names if name != "security.selinux")


class Resolver:
    """Resolves paths below a directory."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._parent: bytes | None = None
        self._fd = -1

    def close(self) -> None:
        """Forget the last directory, which may have been renamed since."""
        if self._fd >= 0:
            os.close(self._fd)
        self._parent, self._fd = None, -1

    def resolve(self, path: bytes) -> bytes:
        """Return a name for the file that is valid until the next call. Only its last component can be a symlink."""
        parts = path.split(b"/")
        if path and (b"\0" in path or not {b"", b".", b".."}.isdisjoint(parts)):
            raise CopyError(f"{path!r} is not a path inside a volume")
        if (parent := path.rpartition(b"/")[0]) != self._parent:
            self.close()
            self._fd = os.open(self._root, DIRECTORY)
            for part in parts[:-1]:
                above, self._fd = self._fd, os.open(part, DIRECTORY, dir_fd=self._fd)
                os.close(above)
            self._parent = parent
        return b"/proc/self/fd/%d/%s" % (self._fd, parts[-1] or b".")


class Tree:
    """A volume's directory. `listing` is the result of the latest scan. only: the one entry of the root to list."""

    def __init__(self, root: Path, node_id: str = "", *, only: str = "") -> None:
        self.root = root
        self._only = os.fsencode(only)
        self.listing = Listing()
        self.resolver = Resolver(root)
        self._salt = f"{node_id}{root}"
        # A power cut can keep a write and lose its timestamp.
        self._boot_id = Path("/proc/sys/kernel/random/boot_id").read_text()
        self._file_system = _file_system(root)
        self._mapped: set[int] = set()
        self._listed_bytes = 0

    @property
    def has_coherent_mappings(self) -> bool:
        """Whether a mapping of a file is known to show every write."""
        return self._file_system in _TRACK_MAPPINGS

    def scan(self, check: Callable[[], None] = lambda: None) -> Listing:
        """List the volume. `check` can abort by raising."""
        self.resolver.close()
        if self._file_system not in (*_TRACK_MAPPINGS, "tmpfs"):
            self._mapped.update(_mapped_inodes())
        listing, self._listed_bytes = Listing(SystemClock().now_ns()), 0
        with opened(self.root, DIRECTORY) as fd:
            listing.entries[b""] = self._describe(listing, fd, b".", b"", os.fstat(fd))
            self._walk(listing, fd, b"", check)
        self.listing = listing
        return listing

    @contextlib.contextmanager
    def open(self, entry: Entry) -> Iterator[int | None]:
        """Open a regular file for reading. Yields None if it is no longer at its path."""
        try:
            fd = _open_regular(self.resolver.resolve(entry.path), entry.inode)
        except OSError as error:
            if error.errno not in _REPLACED:
                raise self._unreadable(entry.path, error) from error
            yield None
            return
        try:
            yield fd
        finally:
            os.close(fd)

    def watch(self, fd: int) -> None:
        """Ensure that any further change to a file updates its timestamp."""
        # Writeback write-protects mapped pages.
        libc.write_back(fd)
        # This takes the inode's lock, so it waits for a write that has set the timestamp and is still copying.
        with contextlib.suppress(OSError):
            os.lseek(fd, 0, os.SEEK_DATA)

    def _walk(self, listing: Listing, fd: int, prefix: bytes, check: Callable[[], None]) -> None:
        """This loop runs during the pause, so an unchanged file costs one system call."""
        check()
        if prefix.count(b"/") > MAX_DEPTH:
            raise CopyError(f"the volume's directories are nested more than {MAX_DEPTH} deep")
        names = sorted(os.listdir(b"/proc/self/fd/%d" % fd))
        if self._only and not prefix:
            names = [name for name in names if name == self._only]
        if len(listing.entries) + len(names) > MAX_ENTRIES:
            raise CopyError(f"the volume has more than {MAX_ENTRIES:,} files")
        before = self.listing
        for name in names:
            path = prefix + name
            try:
                status = os.lstat(name, dir_fd=fd)
                entry = before.entries.get(path)
                if (
                    entry is None
                    or not entry.matches(status)
                    or path in before.recent
                    or path in before.digests
                    or entry.inode in self._mapped
                ):
                    entry = self._describe(listing, fd, name, path, status)
                listing.entries[path] = entry
                if entry.version:
                    listing.allocated_bytes += status.st_blocks * 512 // (entry.links or 1)
                elif stat.S_ISDIR(entry.mode):
                    with opened(name, DIRECTORY, fd) as child:
                        self._walk(listing, child, path + b"/", check)
            except OSError as error:
                if error.errno not in _REPLACED:
                    raise self._unreadable(path, error) from error
                listing.recent.add(path)

    def _describe(
        self, listing: Listing, parent: int, name: bytes, path: bytes, status: os.stat_result
    ) -> Entry:
        location = b"/proc/self/fd/%d/%s" % (parent, name)
        ctime_ns, version = status.st_ctime_ns, ""
        margin_ns = SETTLE_NS if ctime_ns % _SECOND else SETTLE_NS + _SECOND
        if listing.time_ns - margin_ns < ctime_ns < SystemClock().now_ns() + margin_ns:
            listing.recent.add(path)
        if stat.S_ISREG(status.st_mode):
            if self._file_system == "tmpfs" or status.st_ino in self._mapped:
                with os.fdopen(_open_regular(location, status.st_ino), "rb") as file:
                    listing.digests[path] = content_digest(file.fileno())
            key = _hash(f"{self._salt} {status.st_dev} {status.st_ino}")
            stamp = f"{self._boot_id} {ctime_ns} {status.st_size} {listing.digests.get(path)}"
            version = f"{key}-{_hash(stamp)}"
        target = os.readlink(location) if stat.S_ISLNK(status.st_mode) else b""
        xattrs = tuple(
            (os.fsencode(xattr), os.getxattr(location, xattr, follow_symlinks=False))
            for xattr in xattr_names(location)
        )
        self._listed_bytes += len(path) + len(target) + sum(len(n) + len(v) for n, v in xattrs)
        if self._listed_bytes > MAX_LISTING_BYTES:
            raise CopyError(
                f"the volume's paths and extended attributes exceed {MAX_LISTING_BYTES >> 20} MiB"
            )
        return Entry(
            path=path,
            mode=status.st_mode,
            uid=status.st_uid,
            gid=status.st_gid,
            mtime_s=status.st_mtime_ns // _SECOND,
            mtime_fraction_ns=status.st_mtime_ns % _SECOND,
            ctime_ns=ctime_ns,
            inode=status.st_ino,
            links=status.st_nlink,
            size=status.st_size,
            device=status.st_rdev,
            version=version,
            target=target,
            xattrs=xattrs,
        )

    def _unreadable(self, path: bytes, error: OSError) -> CopyError:
        name = path[-200:].decode(errors="replace")
        return CopyError(f"cannot read {name!r} in {self.root}: {error.strerror}")


def _hash(text: str) -> str:
    return hashlib.blake2b(os.fsencode(text), digest_size=8).hexdigest()


def _open_regular(path: bytes, inode: int) -> int:
    """Check the type first, because merely opening a device or a FIFO has effects."""
    with opened(path, os.O_PATH) as fd:
        status = os.fstat(fd)
        if not stat.S_ISREG(status.st_mode) or status.st_ino != inode:
            raise OSError(errno.ESTALE, "the file was replaced")
        return os.open(f"/proc/self/fd/{fd}", os.O_RDONLY)


def _file_system(root: Path) -> str:
    with opened(root, DIRECTORY) as fd:
        words = Path(f"/proc/self/fdinfo/{fd}").read_bytes().split()
    mount_id = words[words.index(b"mnt_id:") + 1]
    for line in Path("/proc/self/mountinfo").read_bytes().splitlines():
        if line.startswith(mount_id + b" "):
            return line.partition(b" - ")[2].split()[0].decode()
    return ""


def _mapped_inodes() -> Iterator[int]:
    """Ignore devices, which stacked file systems report differently here. A false match only costs a comparison."""
    for path in glob.glob("/proc/[0-9]*/maps"):
        with contextlib.suppress(OSError), open(path, "rb") as lines:
            yield from (int(words[4]) for words in map(bytes.split, lines) if b"s" in words[1])
