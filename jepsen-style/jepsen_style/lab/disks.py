"""Build and cache the hosts' disk images.

By default, hosts run the same Debian or Ubuntu release as this machine, so its virtual environments work on them. A
`suite` is the codename of another release of the same distribution.
"""

import fcntl
import hashlib
import os
import platform
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Literal

Image = Literal["fresh", "provisioned", "typical"]
"""fresh: a minimal server. provisioned: it also has the packages that setup installs.
typical: it also has systemd-resolved's stub, and ufw with only ports 22, 80 and 443 open.
"""

CACHE = Path(os.environ.get("NOMADPY_LAB_CACHE", "/var/cache/nomadpy-test-lab"))
_IS_DEBIAN = platform.freedesktop_os_release()["ID"] == "debian"
SERVER_SUITE = os.environ.get("NOMADPY_LAB_SUITE", "trixie" if _IS_DEBIAN else "")
"""The suite of the hosts that are set up over SSH, which need nothing from this machine."""
OLDEST_SUITE = "bookworm" if _IS_DEBIAN else ""
"""The suite of the one host that keeps a cluster of them mixed."""
_BUILD = Path(__file__).with_name("build.sh")
_UPGRADE = Path(__file__).with_name("upgrade.sh")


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


def images(suite: str = "") -> Path:
    """Return the directory with each `Image` and the apt repository. The first call downloads packages."""
    suite = suite or _suite()
    name = "images" if suite == _suite() else f"{suite}-images"
    return cached(
        name, _BUILD.read_bytes(), lambda out: _run(_BUILD, out, suite, *_apt_sources(suite))
    )


def upgrade_repository(old: str, new: str) -> Path:
    """Return an apt repository that upgrades a provisioned host from one suite to another."""
    image = images(old) / "provisioned.img"
    inputs = _UPGRADE.read_bytes() + bytes(image)
    return cached(
        f"{new}-upgrade", inputs, lambda out: _run(_UPGRADE, out, str(image), *_apt_sources(new))
    )


def python_version(suite: str = "") -> str:
    """Return the version of a suite's `python3`, such as "3.13"."""
    (package,) = (images(suite) / "apt").glob("python3.*-venv_*")
    return package.name.removeprefix("python").partition("-")[0]


def _suite() -> str:
    return platform.freedesktop_os_release()["VERSION_CODENAME"]


def _apt_sources(suite: str) -> list[str]:
    origin = platform.freedesktop_os_release()["ID"].capitalize()
    query = ["apt-get", "indextargets", "--format", "deb $(REPO_URI) $(RELEASE) $(COMPONENT)"]
    listed = subprocess.check_output([*query, f"Origin: {origin}"], text=True)
    sources = {line for line in listed.splitlines() if line.split()[2].startswith(_suite())}
    if not sources:
        raise RuntimeError(f"apt has no source for {origin} {_suite()}: run `apt-get update`")
    return sorted(line.replace(f" {_suite()}", f" {suite}") for line in sources)


def _run(script: Path, directory: Path, *arguments: str) -> None:
    log = directory.with_suffix(".log")
    command = ["unshare", "--mount", str(script), str(directory), *arguments]
    with log.open("w") as output:
        if subprocess.run(command, stdout=output, stderr=output).returncode:
            tail = "\n".join(log.read_text().splitlines()[-20:])
            raise RuntimeError(f"the lab's {script.name} failed; {log} ends with:\n{tail}")
