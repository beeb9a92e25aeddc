"""Recognize and delete what an interrupted copy left in a volume. Tasks control both trees, so no symlink is followed."""

import os
import shutil
import stat
from pathlib import Path

_BLOCK_BYTES = 4096


def discard_if_partial(volume: Path, original: Path) -> bool:
    """Empty the volume and return True, unless it has anything that `original` lacks. Blocks. Raises OSError."""
    for parent, directories, files, descriptor in os.fwalk(f"{volume}/"):
        counterpart = original / Path(parent).relative_to(volume)
        if not all(_is_from(counterpart / name, descriptor) for name in directories + files):
            return False
    for entry in list(volume.iterdir()):
        (shutil.rmtree if stat.S_ISDIR(entry.lstat().st_mode) else os.unlink)(entry)
    return True


def _is_from(original: Path, directory: int) -> bool:
    """Compare a file with the one that has its name in an open directory."""
    name = original.name
    kind = stat.S_IFMT(os.lstat(name, dir_fd=directory).st_mode)
    if not os.path.lexists(original) or kind != stat.S_IFMT(original.lstat().st_mode):
        return False
    if kind == stat.S_IFLNK:
        return os.readlink(name, dir_fd=directory) == os.readlink(original)
    if kind != stat.S_IFREG:
        return True
    flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK
    with open(os.open(name, flags, dir_fd=directory), "rb") as copy, original.open("rb") as source:
        while block := copy.read(_BLOCK_BYTES):
            # After a power failure, blocks that were not written read as zeros.
            expected = source.read(_BLOCK_BYTES)
            if len(block) > len(expected) or not expected.startswith(block.rstrip(b"\0")):
                return False
    return True
