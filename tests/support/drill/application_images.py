"""Build images of other people's applications from Debian and PyPI packages, on one shared base."""

import os
import shutil
import sys
from pathlib import Path

from jepsen_style.lab import disks

from tests.support import partners
from tests.support.docs.doc_blocks import ROOT

FILES = ROOT / "tests/drill/applications"
_SUITE, _PYTHON = "trixie", "3.13"
_DEBIAN = "python3,postgresql,miniflux,curl"
_UNUSED = (
    "/usr/share/doc/*",
    "/usr/share/locale/*",
    "*/libLLVM*",
    "*/libz3*",
    "*/llvmjit*",
    "*.bc",
)
_PYPI = {
    "kinto:26.4.0": "kinto[postgresql]==26.4.0",
    "kinto:26.5.0": "kinto[postgresql]==26.5.0",
    "radicale:3.8.3": "radicale==3.8.3",
    "radicale:3.9.0": "radicale==3.9.0",
    "pypiserver:2.4.1": "pypiserver[passlib]==2.4.1",
    "pypiserver:2.4.2": "pypiserver[passlib]==2.4.2",
    "isso:0.14.0": "isso==0.14.0",
}


def base_archive(packages=_DEBIAN):
    def build(directory):
        partners.install(
            "mmdebstrap",
            "--quiet",
            "--variant=apt",
            f"--include={packages}",
            *(f"--dpkgopt=path-exclude={pattern}" for pattern in _UNUSED),
            '--customize-hook=rm -rf "$1"/var/lib/postgresql/*',
            _SUITE,
            directory / "base.tar",
            *os.environ.get("NOMADPY_DEBIAN_MIRROR", "").split(),
        )

    return (
        disks.cached("applications", repr((_SUITE, packages, _UNUSED)).encode(), build) / "base.tar"
    )


def _python_packages(requirement):
    def build(directory):
        uv = shutil.which("uv", path=f"{Path(sys.executable).parent}:{os.environ['PATH']}")
        # The interpreter's path, which goes into the scripts, is the same in the image.
        target = ("-p", "/usr/bin/python3", "--python-version", _PYTHON, "--target", directory)
        # Isso's former Markdown renderer is optional at run time, and has no wheels.
        (excluded := directory / "excluded.txt").write_text("misaka\n")
        partners.install(uv, "pip", "install", "-q", *target, "--excludes", excluded, requirement)

    return disks.cached("application", f"{_PYTHON} {requirement}".encode(), build)


def build_host_access_images(host):
    build_images(host, "python3,nginx,haproxy,prometheus-node-exporter", ["isso:0.14.0"])


def build_images(host, packages=_DEBIAN, images=("postgres:17", "miniflux:2", *_PYPI)):
    """Create the images in the host's Docker, as if it had pulled them. The downloads are cached."""
    with base_archive(packages).open("rb") as archive:
        host.feed("docker import -c 'ENV PATH=/app/bin:/usr/sbin:/usr/bin' - base:local", archive)
    for image in images:
        context = host.home / "context"
        shutil.copytree(FILES / "images" / image.partition(":")[0], context)
        if image in _PYPI:
            shutil.copytree(_python_packages(_PYPI[image]), context / "app")
        host.run(f"docker build -qt {image} context")
        shutil.rmtree(context)
