"""Install the runtime's layers under /opt/nomadpy/runtimes: Python with the libraries, and the servers' policy library.

A layer is named by the hash of its lock, so versions of nomadpy share it. A host downloads it, or unpacks an archive of it
that the CLI has built with the same `fill`.
"""

from __future__ import annotations

import re
import shutil
import zipfile
from pathlib import Path
from typing import NamedTuple

from nomadpy.provisioning.host import files
from nomadpy.provisioning.host.process import Detail, Report, attempt, run, stream

RUNTIMES = Path("/opt/nomadpy/runtimes")
PYTHON = "3.15"
SITE = f"lib/python{PYTHON}/site-packages"
COMPLETE = ".complete"
"""Marks a finished layer or version. In the layer with Python, it has the date of the lock."""
OFFLINE_ADVICE = (
    "If the host cannot reach conda-forge and PyPI, run `nomadpy cluster download DIRECTORY`, "
    "and pass -wheels=DIRECTORY"
)

_COMPILER_ADVICE = "Compiling needs gcc and a current Rust toolchain, such as the one from rustup"
_GLIBC_MINOR = 34
_PLACEHOLDER = rb"/home/conda/[\w/.-]*?_h_env_placehold[\w]*"
"""conda builds with this long prefix, which leaves room in programs for the real one."""
_UNUSED = (
    *("etc", "include", "info", "ssl", "share/info", "share/man", "bin/[!p]*", "lib/*.a"),
    *(f"lib/{name}*" for name in ("libatomic", "libitm", "libquadmath", "cmake", "pkgconfig")),
    *(
        f"lib/python{PYTHON}/{name}*"
        for name in ("config-", "idlelib", "lib-dynload/_test", "test", "tkinter", "turtle")
    ),
)
_AWS_SERVICES = ("ec2", "s3", "signin", "sso", "sso-oidc", "sts")
"""The services that nomadpy and botocore's credential providers call. The other models are a fifth of the runtime's files."""
_NEVER_IMPORTED = r"/site-packages/pygments/lexers/(?!__init__|_mapping|python)"
# With --no-deps, nothing looks up the name nomadpy, which belongs to an unrelated project on PyPI.
_PIP_INSTALL = (
    *("install", "--no-deps", "--no-compile", "--no-input", "--no-cache-dir"),
    *("--disable-pip-version-check", "--root-user-action=ignore", "--no-user"),
)


class Layer(NamedTuple):
    """A directory of locked software."""

    name: str
    machine: str
    requirements: str
    """Its libraries, in pip's format."""
    packages: str = ""
    """The interpreter's conda packages, in the format of unpack.sh. Only one layer has them."""
    locked_on: str = ""

    @property
    def archive(self) -> str:
        """The name of its archive."""
        return f"{self.name}.tar.gz"

    @property
    def needs_compiler(self) -> bool:
        """Whether one of its libraries has no wheel."""
        return "--no-binary" in self.requirements


def installed() -> list[str]:
    """Return the names of the finished layers."""
    return sorted(marker.parent.name for marker in RUNTIMES.glob(f"[!.]*/{COMPLETE}"))


def platforms(machine: str) -> list[str]:
    """Return the platform tags of the wheels that run on supported hosts, the best first."""
    versions = [f"_2_{minor}" for minor in range(_GLIBC_MINOR, 4, -1)]
    return [f"manylinux{version}_{machine}" for version in (*versions, "2014")]


def install(
    report: Report, layer: Layer, base: Path, *, script: str, channel: str, uploads: Path
) -> None:
    """Unpack a layer from `uploads`, or else download it. Raises HostError.

    `base` is the directory of the layer with Python, and `script` is the text of unpack.sh.
    """
    directory = RUNTIMES / layer.name
    python = base / "bin/python"
    if (directory / COMPLETE).exists():
        return
    if (archive := uploads / layer.archive).exists():
        command = f'{script}\nunpack "$0" <"$1"'
        run("sh", "-c", command, directory, archive, doing=f"unpacking {layer.archive}")
        return
    if layer.packages and attempt(python, "-IBc", "import ssl").returncode:
        report(f"Downloading Python {PYTHON}")
        # The URL can have a password, so it is not an argument.
        command = f'{script}\nread -r channel; unpack "$0" "$channel" "$1"'
        doing = f"downloading Python. {OFFLINE_ADVICE}"
        run("sh", "-c", command, directory, layer.packages, stdin=f"{channel}\n", doing=doing)
    if layer.needs_compiler:
        report("Compiling the library for admission policies, which takes several minutes")
    advice = _COMPILER_ADVICE if layer.needs_compiler else OFFLINE_ADVICE
    fill(report, layer, base, python, advice=advice)


def fill(
    report: Report,
    layer: Layer,
    base: Path,
    python: Path,
    *,
    advice: str,
    wheels: Path | None = None,
) -> None:
    """Finish a layer next to `base`, in which the interpreter's packages are unpacked. Raises HostError.

    `python` is any interpreter of the layer's version, even on another platform. `wheels` replaces pip's package index.
    """
    directory = base.with_name(layer.name)
    site = directory / SITE
    staging = directory / ".libraries"
    for path in (site, staging):
        shutil.rmtree(path, ignore_errors=True)
    staging.mkdir(parents=True)
    if layer.packages:
        _adapt_interpreter(directory, RUNTIMES / layer.name)
        (bundled,) = directory.glob(f"lib/python{PYTHON}/ensurepip/_bundled/pip-*.whl")
        with zipfile.ZipFile(bundled) as wheel:
            wheel.extractall(staging)
    pip, flags = (staging if layer.packages else base / SITE) / "pip", ["--require-hashes"]
    if not layer.needs_compiler:
        flags += ["--only-binary=:all:", *(f"--platform={tag}" for tag in platforms(layer.machine))]
    if wheels:
        flags += ["--no-index", f"--find-links={wheels}"]
    files.write(directory / "requirements.txt", layer.requirements)
    stream(
        *(str(python), "-I", str(pip), *_PIP_INSTALL, *flags, f"--target={staging}"),
        f"--requirement={directory}/requirements.txt",
        doing=f"installing the libraries. {advice}",
        report=lambda line: report(Detail(line.partition(" (from")[0])),
        shown=("Collecting", "Downloading"),
        # /tmp may be small, or mounted noexec.
        variables={"TMPDIR": str(directory)},
    )
    shutil.rmtree(staging / "bin", ignore_errors=True)
    for service in staging.glob("botocore/data/*/"):
        if service.is_dir() and service.name not in _AWS_SERVICES:
            shutil.rmtree(service)
    site.parent.mkdir(parents=True, exist_ok=True)
    staging.rename(site)
    compile_bytecode(python, site.parent)
    run("sync", "-f", directory, doing=f"writing {directory} to disk")
    files.write(directory / COMPLETE, layer.locked_on)


def compile_bytecode(python: Path, directory: Path) -> None:
    """Compile what has no current bytecode, because a server's user cannot write it."""
    attempt(python, "-Im", "compileall", "-qq", "-j0", "-x", _NEVER_IMPORTED, directory)


def _adapt_interpreter(directory: Path, prefix: Path) -> None:
    """Remove what nomadpy does not use, and make the rest use the host's CA certificates and time zones."""
    for path in [path for pattern in _UNUSED for path in directory.glob(pattern)]:
        if path.is_dir() and not path.is_symlink():
            shutil.rmtree(path)
        else:
            path.unlink()
    (directory / "ssl").mkdir()
    # Debian lists certificates in the directory, and Fedora in the file.
    for name in ("certs", "cert.pem"):
        (directory / "ssl" / name).symlink_to(f"/etc/ssl/{name}")

    def relocated(match: re.Match[bytes]) -> bytes:
        return re.sub(_PLACEHOLDER, bytes(prefix), match[0]).ljust(len(match[0]), b"\0")

    library = directory / "lib/libcrypto.so.3"
    files.write(library, re.sub(_PLACEHOLDER + rb"[^\0]*", relocated, library.read_bytes()))
    for settings in directory.glob(f"lib/python{PYTHON}/_sysconfigdata_*.py"):
        text = re.sub(_PLACEHOLDER, bytes(prefix), settings.read_bytes())
        files.write(settings, re.sub(rb"('TZPATH': ')(?=/opt)", rb"\1/usr/share/zoneinfo:", text))
