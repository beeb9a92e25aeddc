"""Package the running copy of nomadpy for installation on hosts.

The archive is assembled from this package's own files, so it needs no source archive, build tools or package index.
"""

import base64
import csv
import hashlib
import io
import os
import sys
import tarfile
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from importlib import metadata
from pathlib import Path

from nomadpy.provisioning.host import layers
from nomadpy.provisioning.software import archives
from nomadpy.runtime.files import presence
from nomadpy.version import ROOT, build_version


class Bundle:
    """This version's own files."""

    name: str
    """The version's directory on hosts. It includes a digest, because modified checkouts can share a version."""

    def __init__(self, wheels: str = "", root: Path = ROOT) -> None:
        """`wheels` is a directory in which `save` may have stored this version."""
        self.version = build_version(root)
        files = {
            path.relative_to(root).as_posix(): path.read_bytes() for path in _package_files(root)
        }
        self.has_ui = "nomadpy/ui/dist/index.html" in files
        self.has_manual = "nomadpy/ui/dist/docs/index.html" in files
        self.name = f"{self.version}-{hashlib.sha256(_record(files)).hexdigest()[:8]}"
        self._files = files | _metadata(files, self.version) | _pysyncobj()
        self._file_name = f"nomadpy-{self.name}.tar.gz"
        saved = Path(wheels, self._file_name)
        # It is compressed while the hosts are inspected.
        pool = ThreadPoolExecutor(1)
        is_saved = wheels and presence.is_file(saved)
        self._archive = pool.submit(lambda: archives.read(saved) if is_saved else self._pack())
        pool.shutdown(wait=False)

    def archive(self) -> bytes:
        """Return the files, for a site-packages directory. Raises CliError."""
        return self._archive.result()

    def save(self, directory: Path) -> Path:
        """Write an archive that also has the bytecode, which saves each host from compiling it, and return its path."""
        with tempfile.TemporaryDirectory() as site:
            with tarfile.open(fileobj=io.BytesIO(self.archive())) as archive:
                archive.extractall(site, filter="data")
            layers.compile_bytecode(Path(sys.executable), Path(site))
            archives.write(Path(site), directory / self._file_name)
        return directory / self._file_name

    def _pack(self) -> bytes:
        packed = io.BytesIO()
        with tarfile.open(fileobj=packed, mode="w:gz", compresslevel=archives.LEVEL) as archive:
            for name, content in self._files.items():
                member = tarfile.TarInfo(name)
                member.size = len(content)
                member.mtime = archives.MTIME
                archive.addfile(member, io.BytesIO(content))
        return packed.getvalue()


def _package_files(root: Path) -> Iterator[Path]:
    # In a checkout, nomadpy/agent is a symlink.
    for parent, directories, names in os.walk(root / "nomadpy", followlinks=True):
        if Path(parent) == root / "nomadpy/ui":
            directories[:] = {"dist"}.intersection(directories)
            continue
        directories[:] = sorted(d for d in directories if not d.startswith((".", "__pycache__")))
        yield from (Path(parent, name) for name in sorted(names) if not name.startswith("."))


def _record(files: dict[str, bytes]) -> bytes:
    text = io.StringIO()
    for name, content in files.items():
        digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).decode().rstrip("=")
        csv.writer(text).writerow((name, f"sha256={digest}", len(content)))
    return text.getvalue().encode()


def _metadata(package: dict[str, bytes], version: str) -> dict[str, bytes]:
    info = f"nomadpy-{version}.dist-info"
    return {
        f"{info}/METADATA": f"Metadata-Version: 2.1\nName: nomadpy\nVersion: {version}\n".encode(),
        f"{info}/RECORD": _record(package),
    }


def _pysyncobj() -> dict[str, bytes]:
    """It is pure Python, but is published only as a source archive, which each host would have to build."""
    return {
        str(path): path.read_binary()
        for path in metadata.files("pysyncobj") or ()
        if path.parts[0].startswith("pysyncobj") and path.suffix != ".pyc"
    }
