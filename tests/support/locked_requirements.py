"""Export uv.lock to the lists of libraries that hosts install. `./run apidocs` runs this."""

import os
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

from packaging.markers import Marker
from packaging.tags import compatible_tags, cpython_tags
from packaging.utils import parse_wheel_filename

from nomadpy.provisioning.host.layers import platforms
from nomadpy.provisioning.software.locks import DIRECTORY, MACHINES

ROOT = Path(__file__).parents[2]
FILE = ROOT / "nomadpy/requirements.txt"
CEL = "common-expression-language"
_HEADER = "# `./run apidocs` generates this file from uv.lock.\n"


def locked_packages(machine, system="linux", extras=("tracing",), without=()):
    """Return the entries of uv.lock that a platform installs, by name."""
    entries = tomllib.loads((ROOT / "uv.lock").read_text())["package"]
    # A dependency names a version only if several are locked.
    packages = {
        (entry["name"], key): entry for entry in entries for key in (None, entry.get("version"))
    }
    environment = {"platform_machine": machine, "sys_platform": system}
    project = packages["nomadpy", None]
    pending = [*project["dependencies"]]
    pending += [needed for extra in extras for needed in project["optional-dependencies"][extra]]
    resolved = {}
    while pending:
        dependency = pending.pop()
        if "marker" in dependency and not Marker(dependency["marker"]).evaluate(environment):
            continue
        if dependency["name"] not in (*resolved, *without):
            package = packages[dependency["name"], dependency.get("version")]
            resolved[dependency["name"]] = package
            pending += package.get("dependencies", [])
    return resolved


def usable_wheels(package, platform_tags):
    usable = {*cpython_tags(platforms=platform_tags), *compatible_tags(platforms=platform_tags)}
    return [
        wheel
        for wheel in package.get("wheels", [])
        if usable & parse_wheel_filename(wheel["url"].rpartition("/")[2])[3]
    ]


def _pins(packages, machine):
    lines = [_HEADER]
    for name, package in sorted(packages.items()):
        wheels = usable_wheels(package, platforms(machine))
        hashes = " ".join(f"--hash={file['hash']}" for file in wheels or [package["sdist"]])
        lines += [] if wheels else [f"--no-binary={name}\n"]
        lines.append(f"{name}=={package['version']} {hashes}\n")
    return "".join(lines)


def exported():
    """Return the text of each generated file, by path."""
    uv = shutil.which("uv", path=f"{Path(sys.executable).parent}:{os.environ['PATH']}")
    flags = (
        "--frozen --offline --no-dev --extra tracing --no-emit-project --no-annotate --no-header"
    )
    listed = subprocess.check_output([uv, "export", "-q", *flags.split()], cwd=ROOT, text=True)
    files = {FILE: _HEADER + listed}
    for machine in MACHINES:
        # PySyncObj has no wheel, so the CLI sends its own copy.
        common = locked_packages(machine, without=(CEL, "pysyncobj"))
        policies = locked_packages(machine, extras=["policies"], without=(*common, "pysyncobj"))
        files[DIRECTORY / f"libraries-{machine}.txt"] = _pins(common, machine)
        files[DIRECTORY / f"policies-{machine}.txt"] = _pins(policies, machine)
    return files


if __name__ == "__main__":
    for path, text in exported().items():
        path.write_text(text)
