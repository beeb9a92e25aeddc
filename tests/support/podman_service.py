"""A private Podman service for tests, rootful or rootless, with the image `busybox:local`."""

import contextlib
import json
import os
import pwd
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from nomadpy.demo.client import until
from tests.support.docker_daemon import IMAGE, UnixHTTP, import_image, responds

ROOTLESS_USER = "nobody"
SUBORDINATE_IDS = "500000:65536"


class PrivatePodman:
    """shared: a directory whose later mounts, such as `secrets`, a rootless service sees too, as on a systemd host."""

    def __init__(self, root: Path) -> None:
        self.socket = str(root / "home/podman.sock")
        self.endpoint = f"unix://{self.socket}"
        self.shared = root / "shared"

    def request(self, method: str, path: str):
        connection = UnixHTTP(self.socket, timeout=60)
        connection.request(method, path)
        return json.loads(connection.getresponse().read().strip() or "null")


@contextlib.contextmanager
def private_podman(*, rootless: bool = False) -> Iterator[PrivatePodman]:
    assert shutil.which("podman"), "needs the Debian package podman"
    root = Path(tempfile.mkdtemp(prefix="podman-", dir="/tmp"))
    root.chmod(0o755)
    podman, home = PrivatePodman(root), root / "home"
    home.mkdir()
    podman.shared.mkdir()
    subprocess.run(["mount", "--bind", "--make-shared", podman.shared, podman.shared], check=True)
    # An unpacked Podman has its helpers next to it.
    programs = Path(shutil.which("podman")).parent
    helpers = f'helper_binaries_dir = ["{programs}"]\nconmon_path = ["{programs}/conmon"]\n'
    if not (programs / "netavark").exists():
        helpers = ""
    (home / "containers.conf").write_text(
        f'[engine]\n{helpers}cgroup_manager = "cgroupfs"\nevents_logger = "file"\nruntime = "runc"\n'
        f'tmp_dir = "{home}/tmp"\nlock_type = "file"\nexit_command_delay = 20\n'
        f'[engine.runtimes]\nrunc = ["{shutil.which("runc")}"]\n'
        f'[network]\nnetwork_config_dir = "{home}/networks"\n'
        f'default_subnet = "10.89.{os.getpid() % 250}.0/24"\n'
        # Podman's default limits may be above what a sandboxed test host allows.
        '[containers]\ndefault_ulimits = ["nofile=4096:4096", "nproc=4096:4096"]\n'
    )
    env = {"PATH": os.environ["PATH"], "CONTAINERS_CONF": str(home / "containers.conf")}
    (home / "registries.conf").write_text('[[registry]]\nlocation = "docker.io"\nblocked = true\n')
    env["CONTAINERS_REGISTRIES_CONF"] = str(home / "registries.conf")
    command = ["podman", f"--root={home}/data", f"--runroot={home}/run", "--storage-driver=vfs"]
    command += ["system", "service", "--time=0", podman.endpoint]
    if rootless:
        env |= {"HOME": str(home), "XDG_RUNTIME_DIR": str(home)}
        command = _as_rootless_user(root, home, command)
    with open(root / "log", "wb") as log:
        service = subprocess.Popen(command, env=env, cwd="/", stdout=log, stderr=log)
    try:
        until(
            lambda: service.poll() is not None or responds(podman.socket), seconds=60, what="Podman"
        )
        assert service.poll() is None, (root / "log").read_text()
        import_image(podman.socket)
        # Podman 4.3 ignores the tag of an import.
        (image,) = podman.request("GET", "/images/json")
        podman.request("POST", f"/images/{image['Id']}/tag?repo=busybox&tag=local")
        assert "Id" in podman.request("GET", f"/images/{IMAGE}/json")
        yield podman
    finally:
        if responds(podman.socket):
            for container in reversed(podman.request("GET", "/containers/json?all=1")):
                podman.request(
                    "DELETE", f"/v4.0.0/libpod/containers/{container['Id']}?force=1&timeout=0"
                )
        # Rootless Podman runs the service in a child process.
        for child in psutil.Process(service.pid).children() if service.poll() is None else ():
            with contextlib.suppress(psutil.NoSuchProcess):
                child.kill()
        service.terminate()
        service.wait(30)
        # Rootless Podman keeps its user namespace alive with this process.
        for file in home.glob("**/pause.pid") if rootless else ():
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(file.read_text()), 9)
        for line in reversed(Path("/proc/self/mounts").read_text().splitlines()):
            if (point := line.split(" ")[1]).startswith(f"{root}/"):
                subprocess.run(["umount", "-l", point], check=False)
        shutil.rmtree(root, ignore_errors=True)


def _as_rootless_user(root: Path, home: Path, command: list[str]) -> list[str]:
    """The user gets subordinate IDs in a mount namespace of its own, which leaves the host's files alone."""
    user = pwd.getpwnam(ROOTLESS_USER)
    os.chown(home, user.pw_uid, user.pw_gid)
    (root / "subids").write_text(f"{ROOTLESS_USER}:{SUBORDINATE_IDS}\n")
    (root / "subids").chmod(0o644)
    script = (
        f"mount --bind {root}/subids /etc/subuid && mount --bind {root}/subids /etc/subgid &&"
        f' exec setpriv --reuid={user.pw_uid} --regid={user.pw_gid} --clear-groups "$@"'
    )
    return ["unshare", "--mount", "--propagation=slave", "sh", "-c", script, "sh", *command]


@pytest.fixture(scope="module")
def podman() -> Iterator[PrivatePodman]:
    with private_podman() as service:
        yield service


@pytest.fixture(scope="module")
def rootless_podman() -> Iterator[PrivatePodman]:
    with private_podman(rootless=True) as service:
        yield service
