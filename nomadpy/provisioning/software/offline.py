"""Prepare everything that a host needs in advance: in a directory for -wheels, or in a Debian package."""

import shlex
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path

from nomadpy.api_client.errors import CliError
from nomadpy.provisioning.host import layers, versions
from nomadpy.provisioning.host.process import Detail, Report
from nomadpy.provisioning.software.bundle import Bundle
from nomadpy.provisioning.software.runtime import build, layers_for
from nomadpy.provisioning.ssh import host_program, unpack_script

_ARCHIVES = Path("/usr/lib/nomadpy")
_DEBIAN_NAMES = {"x86_64": "amd64", "aarch64": "arm64"}
_CONTROL = """Package: nomadpy
Version: {version}
Architecture: {architecture}
Maintainer: The nomadpy project
Section: admin
Priority: optional
Depends: ca-certificates, libc6 (>= 2.34), libstdc++6
Description: distributed orchestrator with Nomad's API
 It installs nomadpy and its own Python in /opt/nomadpy.
 Run `nomadpy cluster init` or `nomadpy cluster join` afterward.
"""
_POSTINST = """#!/bin/sh
set -e
[ "$1" = configure ] || exit 0
{unpack}
[ -e {base}/{complete} ] || unpack {base} <{archive}
exec {base}/bin/python -IB {archives}/install.py
"""
_PRERM = """#!/bin/sh
if [ "$1" = remove ] && [ -x {base}/bin/python ]; then exec {base}/bin/python -IB {archives}/remove.py; fi
"""


def save_for_offline_hosts(
    report: Report, directory: Path, machines: Sequence[str], *, may_compile: bool = False
) -> None:
    """Add the archives of this version and its runtime to a directory. Raises CliError."""
    runtimes = [layers_for(name, is_server=True, may_compile=may_compile) for name in machines]

    def report_step(text: str) -> None:
        if not isinstance(text, Detail):
            report(text)

    try:
        directory.mkdir(parents=True, exist_ok=True)
        for runtime in runtimes:
            build(report_step, runtime, directory)
        report(f"Built {Bundle().save(directory).name}")
    except OSError as error:
        raise CliError(f"Cannot write to {directory}: {error.strerror}.") from error


def build_debian_package(machine: str, runtimes: Path, directory: Path) -> Path:
    """Write a package into `directory`, and return its path. `runtimes` has the layers' archives, or gets them."""
    bundle = Bundle()
    runtime = layers_for(machine, is_server=True, may_compile=False)
    base, architecture = layers.RUNTIMES / runtime[0].name, _DEBIAN_NAMES[machine]
    names = {"base": base, "archives": _ARCHIVES, "complete": layers.COMPLETE}
    arguments = bundle.name, str(_ARCHIVES), list(map(list, runtime)), unpack_script()
    archive = shlex.quote(str(_ARCHIVES / runtime[0].archive))
    package = directory / f"nomadpy_{bundle.version}_{architecture}.deb"
    with tempfile.TemporaryDirectory() as scratch:
        root = Path(scratch)
        contents, control = root / _ARCHIVES.relative_to("/"), root / "DEBIAN"
        contents.mkdir(parents=True)
        control.mkdir()
        for path in build(print, runtime, runtimes):
            path.copy_into(contents)
        bundle.save(contents).rename(contents / versions.ARCHIVE)
        for path, text in {
            contents / "install.py": host_program(f"debian.install{arguments!r}"),
            contents / "remove.py": host_program("debian.remove()"),
            control / "control": _CONTROL.format(version=bundle.version, architecture=architecture),
            control / "postinst": _POSTINST.format(
                unpack=unpack_script(), archive=archive, **names
            ),
            control / "prerm": _PRERM.format(**names),
        }.items():
            path.write_text(text)
        for path in (root, *root.rglob("*")):
            path.chmod(0o755 if path.info.is_dir() or path.name in ("postinst", "prerm") else 0o644)
        # The archives are already compressed.
        command = ["dpkg-deb", "--root-owner-group", "-Znone", "--build", scratch, str(package)]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    return package
