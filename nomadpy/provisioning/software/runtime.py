"""Choose the layers that a host gets, and build their archives for hosts that cannot download them.

Building runs none of the layer's own programs, so a Mac can do it for any host.
"""

import asyncio
import platform
import sys
import tempfile
import threading
from collections.abc import Sequence
from pathlib import Path

lazy from rattler import Client
lazy from rattler.package_streaming import download_and_extract

from nomadpy.api_client.errors import CliError
from nomadpy.provisioning.host.layers import Layer, fill
from nomadpy.provisioning.host.process import HostError, Report
from nomadpy.provisioning.software import archives
from nomadpy.provisioning.software.locks import channel_url, policies_layer, python_layer
from nomadpy.runtime.files import presence

_DOWNLOAD = "On a machine with internet access, fill the directory with `nomadpy cluster download`"
_DOWNLOAD_TIMEOUT_S = 1800


def layers_for(machine: str, *, is_server: bool, may_compile: bool) -> list[Layer]:
    """Return a host's layers, starting with Python's. Raises CliError for an unsupported machine."""
    python, policies = python_layer(machine), policies_layer(machine)
    has_policies = is_server and (may_compile or not policies.needs_compiler)
    return [python, policies] if has_policies else [python]


class Runtime:
    """Where an operation's hosts get their layers: from this machine if they are offline, and otherwise by download."""

    def __init__(self, wheels: str = "") -> None:
        """`wheels` is a directory with the archives that `build` writes, or with the libraries' wheels. Raises CliError."""
        self.is_offline, self._directory = bool(wheels), Path(wheels).absolute()
        self._archives, self._lock = dict[str, bytes](), threading.Lock()
        if wheels and not (self._has_wheels() or any(self._directory.glob("python-*.tar.gz"))):
            raise CliError(f"{wheels} has no runtime and no wheels of dependencies. {_DOWNLOAD}.")

    def archive(self, layer: Layer, report: Report) -> bytes:
        """Return a layer's archive, which is built if the directory has only wheels. Raises CliError."""
        with self._lock:
            if layer.name not in self._archives:
                self._load(layer, report)
            return self._archives[layer.name]

    def _load(self, layer: Layer, report: Report) -> None:
        if presence.is_file(path := self._directory / layer.archive):
            self._archives[layer.name] = archives.read(path)
            return
        if layer.needs_compiler or not self._has_wheels():
            flags = f"-arch={layer.machine}{' -policies' if layer.needs_compiler else ''}"
            raise CliError(
                f"{self._directory} lacks {layer.archive}. {_DOWNLOAD} of this version, with {flags}."
            )
        wanted = layers_for(layer.machine, is_server=True, may_compile=False)
        with tempfile.TemporaryDirectory() as scratch:
            built = build(report, wanted, Path(scratch), wheels=self._directory)
            for each, path in zip(wanted, built, strict=True):
                self._archives[each.name] = archives.read(path)

    def _has_wheels(self) -> bool:
        return any(not path.name.startswith("nomadpy-") for path in self._directory.glob("*.whl"))


def build(
    report: Report, layers: Sequence[Layer], directory: Path, wheels: Path | None = None
) -> list[Path]:
    """Write the archives that a directory lacks, and return the paths of all. The first layer is Python's. Raises CliError."""
    paths = [directory / layer.archive for layer in layers]
    if all(map(presence.is_file, paths)):
        return paths
    machine = layers[0].machine
    is_native = (sys.platform, platform.machine()) == ("linux", machine)
    if any(layer.needs_compiler for layer in layers) and not is_native:
        raise CliError(
            f"The policy library has to be compiled for {machine}. Run this command on such a Linux machine."
        )
    advice = f"The wheels must be for Python 3.15 on {machine}. {_DOWNLOAD} instead"
    with tempfile.TemporaryDirectory() as scratch:
        base = Path(scratch, layers[0].name)
        report(f"Downloading Python for {machine}")
        asyncio.run(_download(layers[0], base))
        for layer, path in zip(layers, paths, strict=True):
            report(f"Building {path.name}")
            try:
                fill(
                    report,
                    layer,
                    base,
                    Path(sys.executable),
                    advice=advice if wheels else "This machine must reach PyPI",
                    wheels=wheels,
                )
                archives.write(base.with_name(layer.name), path)
            except (HostError, OSError) as error:
                raise CliError(str(error)) from error
    return paths


async def _download(layer: Layer, directory: Path) -> None:
    client, channel = Client.default_client(timeout=_DOWNLOAD_TIMEOUT_S), channel_url()
    for line in layer.packages.splitlines():
        path, sha256, *_ = line.split()
        try:
            digest, _ = await download_and_extract(client, channel + path, directory)
        except OSError as error:
            raise CliError(
                f"Cannot download {path} from conda-forge: {error}. {_DOWNLOAD}."
            ) from error
        if digest.hex() != sha256:
            raise CliError(f"{path} does not have the locked SHA-256 hash. Try another mirror.")
