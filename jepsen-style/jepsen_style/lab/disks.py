"""Build and cache the hosts' disk images.

Hosts run the same Debian or Ubuntu release as this machine, so its kernel suits their systemd and its virtual
environments work on them.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import platform
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Literal

Image = Literal["fresh", "provisioned"]
"""A minimal server, or one that already has the packages that setup installs."""

CACHE = Path(os.environ.get("NOMADPY_LAB_CACHE", "/var/cache/nomadpy-test-lab"))
_BUILD = Path(__file__).with_name("build.sh")


def cached(name: str, inputs: bytes, build: Callable[[Path], object]) -> Path:
    """Return a directory in the cache. `build` fills it once for each value of `inputs`."""
    directory = CACHE / f"{name}-{_suite()}-{hashlib.sha256(inputs).hexdigest()[:8]}"
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not directory.exists():
            partial = CACHE / f"{name}.partial"
            if partial.exists():
                shutil.rmtree(partial)
            partial.mkdir()
            partial.chmod(0o755)
            build(partial)
            partial.rename(directory)
    return directory


def images() -> Path:
    """Return the directory with each `Image` and the apt repository. The first call downloads packages."""
    return cached("images", _BUILD.read_bytes(), _build)


def _suite() -> str:
    return platform.freedesktop_os_release()["VERSION_CODENAME"]


def _apt_sources() -> list[str]:
    origin = platform.freedesktop_os_release()["ID"].capitalize()
    query = ["apt-get", "indextargets", "--format", "deb $(REPO_URI) $(RELEASE) $(COMPONENT)"]
    listed = subprocess.check_output([*query, f"Origin: {origin}"], text=True)
    sources = {line for line in listed.splitlines() if line.split()[2].startswith(_suite())}
    if not sources:
        raise RuntimeError(f"apt has no source for {origin} {_suite()}: run `apt-get update`")
    return sorted(sources)


def _build(directory: Path) -> None:
    log = CACHE / "images.log"
    command = ["unshare", "--mount", str(_BUILD), str(directory), _suite(), *_apt_sources()]
    with log.open("w") as output:
        if subprocess.run(command, stdout=output, stderr=output).returncode:
            tail = "\n".join(log.read_text().splitlines()[-20:])
            raise RuntimeError(f"cannot build the lab's disk images; {log} ends with:\n{tail}")
