"""Package the running copy of nomadpy for installation on hosts.

The wheel is assembled from this package's own files, so it needs no source archive, build tools or package index.
"""

import base64
import csv
import hashlib
import io
import os
import zipfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from nomadpy.api_client.errors import CliError
from nomadpy.provisioning.host.wheels import without_hashes
from nomadpy.version import ROOT, build_version

_MAX_WHEELS = 500
_MAX_WHEEL_MB = 100
"""A wheel is uploaded in one message, which both ends hold in memory."""


class Bundle:
    """name: the version's directory on hosts. It includes a digest, because modified checkouts can share a version."""

    def __init__(self, wheels: str = "", root: Path = ROOT) -> None:
        """wheels: a directory of dependencies for hosts without a package index. Raises CliError if it is unusable."""
        self.version = build_version(root)
        self.wheel = f"nomadpy-{self.version}-py3-none-any.whl"
        self._dependencies = _dependencies(Path(wheels)) if wheels else []
        self.is_offline = bool(wheels)
        files = {
            path.relative_to(root).as_posix(): path.read_bytes() for path in _package_files(root)
        }
        self.has_ui = "nomadpy/ui/dist/index.html" in files
        self.has_manual = "nomadpy/ui/dist/docs/index.html" in files
        self.name = f"{self.version}-{hashlib.sha256(_record(files)).hexdigest()[:8]}"
        self._requirements = files["nomadpy/requirements.txt"]
        if self.is_offline:
            self._requirements = without_hashes(self._requirements.decode()).encode()
        # It is compressed while the hosts are inspected.
        pool = ThreadPoolExecutor(1)
        self._archive = pool.submit(_wheel, files, self.version)
        pool.shutdown(wait=False)

    def files(self) -> Iterator[tuple[str, bytes]]:
        """Yield the name and content of each file that a host installs from."""
        yield self.wheel, self._archive.result()
        yield "requirements.txt", self._requirements
        for path in self._dependencies:
            yield path.name, path.read_bytes()


def _dependencies(directory: Path) -> list[Path]:
    wheels = [path for path in directory.glob("*.whl") if not path.name.startswith("nomadpy-")]
    if not wheels:
        raise CliError(
            f"{directory} has no wheels of dependencies. On a machine like the hosts, create them with: "
            f"pip wheel --use-pep517 -w {directory} -r {ROOT}/nomadpy/requirements.txt"
        )
    advice = "Use a directory that has only nomadpy's dependencies."
    if len(wheels) > _MAX_WHEELS:
        raise CliError(f"{directory} has more than {_MAX_WHEELS} wheels. {advice}")
    for path in wheels:
        if not (path.is_file() and os.access(path, os.R_OK)):
            raise CliError(f"{path} is not a readable file. Replace or remove it.")
        if path.stat().st_size > _MAX_WHEEL_MB << 20:
            raise CliError(f"{path} is larger than {_MAX_WHEEL_MB} MiB. {advice}")
    return sorted(wheels)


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


def _wheel(package: dict[str, bytes], version: str) -> bytes:
    info = f"nomadpy-{version}.dist-info"
    files = package | {
        f"{info}/METADATA": f"Metadata-Version: 2.1\nName: nomadpy\nVersion: {version}\n".encode(),
        f"{info}/WHEEL": b"Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        f"{info}/entry_points.txt": b"[console_scripts]\nnomadpy = nomadpy.__main__:main\n",
    }
    files[f"{info}/RECORD"] = _record(files) + f"{info}/RECORD,,\r\n".encode()
    archive = io.BytesIO()
    with zipfile.ZipFile(archive, "w", zipfile.ZIP_DEFLATED) as wheel:
        for name, content in files.items():
            wheel.writestr(name, content)
    return archive.getvalue()
