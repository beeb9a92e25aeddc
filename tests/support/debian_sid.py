"""Unpack the current Docker, HAProxy and Podman from Debian unstable, without changing the host's packages.

    PATH=$(python -m tests.support.debian_sid):$PATH
    PATH=$(python -m tests.support.debian_sid trixie haproxy):$PATH   # One package of another suite.

Delete `sid` in the partners directory to get newer versions.
"""

import fcntl
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from tests.support.docker_daemon import PrivateDocker, import_image
from tests.support.network_namespaces import own_host
from tests.support.partners import HOME, install

PACKAGES = "docker.io docker-cli docker-buildx haproxy podman runc catatonit passt".split()
PROGRAMS = """docker dockerd docker-proxy docker-init containerd containerd-shim-runc-v2 runc haproxy
    docker-buildx podman conmon netavark rootlessport catatonit pasta""".split()
KEYRING = "/usr/share/keyrings/debian-archive-keyring.gpg"
_PROGRAM_DIRECTORIES = (
    "bin",
    "sbin",
    "libexec/docker",
    "libexec/docker/cli-plugins",
    "lib/podman",
    "libexec/podman",
)


def sid_programs(directory="sid", packages=PACKAGES, programs=PROGRAMS, suite="sid") -> Path:
    """Return a directory with `programs`, which are downloaded on first use."""
    root = HOME / directory
    HOME.mkdir(parents=True, exist_ok=True)
    with (HOME / "sid.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not all((root / "programs" / name).exists() for name in programs):
            assert shutil.which("patchelf"), "needs the Debian package patchelf"
            shutil.rmtree(root, ignore_errors=True)
            (root / "programs").mkdir(parents=True)
            with tempfile.TemporaryDirectory(prefix="sid-") as scratch:
                for package in _download(Path(scratch), packages, suite):
                    subprocess.run(["dpkg", "-x", package, root], check=True)
            for name in programs:
                _relocate(root, name)
    return root / "programs"


@pytest.fixture
def current_programs(monkeypatch, tmp_path):
    """Put PROGRAMS first on PATH, in a network namespace that keeps them away from the host's Docker and firewall."""
    monkeypatch.setenv("PATH", str(sid_programs()), prepend=os.pathsep)
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/none.sock")
    with own_host():
        yield


@pytest.fixture
def current_docker(current_programs):
    """A private daemon with the image `busybox:local`."""
    docker = PrivateDocker()
    try:
        docker.start()
        import_image(docker.socket)
        yield docker
    finally:
        docker.remove()


def debian_mirror() -> str:
    query = ["apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian"]
    mirrors = os.environ.get("NOMADPY_DEBIAN_MIRROR") or subprocess.check_output(query, text=True)
    assert mirrors, "apt has no Debian mirror: run `apt-get update`, or set NOMADPY_DEBIAN_MIRROR"
    return mirrors.split()[0]


def _download(scratch: Path, packages, suite) -> list[Path]:
    """With an empty package database, apt also downloads every library, including libc."""
    scratch.chmod(0o755)
    for directory in ("lists/partial", "archives/partial", "empty"):
        (scratch / directory).mkdir(parents=True)
    (scratch / "status").touch()
    (scratch / "sid.list").write_text(f"deb [signed-by={KEYRING}] {debian_mirror()} {suite} main\n")
    paths = {
        "Etc::SourceList": "sid.list",
        "Etc::SourceParts": "empty",
        "State::Lists": "lists",
        "State::status": "status",
        "Cache": "",
    }
    settings = [f'Dir::{name} "{scratch / path}";' for name, path in paths.items()]
    # The host's hooks act on the host's package cache.
    (scratch / "apt.conf").write_text("\n".join([*settings, "#clear APT::Update;", ""]))
    apt = ["apt-get", "-qq", "-c", scratch / "apt.conf"]
    install(*apt, "update", "--error-on=any", stdout=sys.stderr)
    download = ["install", "--download-only", "--no-install-recommends", *packages]
    install(*apt, *download, stdout=sys.stderr)
    return sorted((scratch / "archives").glob("*.deb"))


def _relocate(root: Path, name: str) -> None:
    """Copy a program to `programs`, linked against the unpacked libraries."""
    search = os.pathsep.join(str(root / "usr" / directory) for directory in _PROGRAM_DIRECTORIES)
    source = shutil.which(name, path=search)
    assert source, f"{name} is no longer in its Debian package"
    copy = Path(shutil.copy(source, root / f"{name}.partial"))
    linked = subprocess.run(
        ["patchelf", "--print-interpreter", copy], capture_output=True, text=True
    )
    if linked.returncode == 0:
        (loader,) = root.glob(f"usr/lib/*/{Path(linked.stdout.strip()).name}")
        # Unlike RUNPATH, RPATH also applies to the libraries' own dependencies.
        subprocess.run(
            ["patchelf", "--force-rpath", "--set-rpath", loader.parent, copy], check=True
        )
        subprocess.run(["patchelf", "--set-interpreter", loader, copy], check=True)
    copy.rename(root / "programs" / name)


if __name__ == "__main__":
    if sys.argv[1:]:
        _suite, _package = sys.argv[1:]
        print(sid_programs(f"{_suite}-{_package}", [_package], [_package], _suite))
    else:
        print(sid_programs())
