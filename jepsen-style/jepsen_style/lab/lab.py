"""A set of hosts on one LAN, from their creation to their removal."""

import contextlib
import itertools
import os
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from jepsen_style.lab import disks
from jepsen_style.lab.cgroups import HostCgroup, Mount
from jepsen_style.lab.host import Host
from jepsen_style.lab.lan import Lan, private_lan
from jepsen_style.undo import FOLDER, UndoList

_PACKAGES = {
    "ip": "iproute2",
    "mmdebstrap": "mmdebstrap",
    "dpkg-scanpackages": "dpkg-dev",
    "mke2fs": "e2fsprogs",
    "dnsmasq": "dnsmasq-base",
}
_FIRST_NUMBER = 11


def missing() -> str:
    """Return why this machine cannot run a lab, or ""."""
    if os.geteuid() != 0:
        return "needs root"
    if not Path("/dev/loop-control").exists():
        return "needs loop devices"
    packages = [package for program, package in _PACKAGES.items() if not shutil.which(program)]
    return f"needs the packages {', '.join(packages)}" if packages else ""


class Lab:
    """Create one with `running_lab`.

    shared: a directory that every host mounts at the same path, like network storage. Power cuts do not affect it.
    """

    def __init__(self, directory: Path, logs: Path, lan: Lan, journal: UndoList) -> None:
        self.hosts: list[Host] = []
        self._numbers = itertools.count(_FIRST_NUMBER)
        self.shared = directory / "shared"
        self.shared.mkdir()
        self._directory, self._logs, self._lan, self._journal = directory, logs, lan, journal

    def add(
        self,
        name: str,
        *,
        number: int = 0,
        image: disks.Image = "provisioned",
        read_only: Mapping[str, Path] | None = None,
        writable: Mapping[str, Path] | None = None,
        suite: str = "",
        extra_disks: Sequence[str] = (),
        has_ipv4: bool = True,
    ) -> Host:
        """Create and boot a host.

        number: the last part of its address, by default 11, 12 and so on.
        read_only, writable: directories of this machine to mount, by their path on the host.
        suite: a release other than this machine's, such as "trixie".
        extra_disks: mount points for empty ext4 disks. A power cut does not drop their unsynced writes.
        has_ipv4: whether it has an IPv4 address besides its IPv6 address.
        """
        images = disks.images(suite)
        disk, home = self._directory / "disks" / name / "root.img", self.shared / name
        disk.parent.mkdir(parents=True, mode=0o700)
        home.mkdir()
        subprocess.run(["cp", "--sparse=always", images / f"{image}.img", disk], check=True)
        binds = {
            "bind,ro": {"/srv/apt": images / "apt", **(read_only or {})},
            "bind": {str(self.shared): self.shared, **(writable or {})},
        }
        host = Host(
            name,
            number or next(self._numbers),
            lan=self._lan,
            cgroup=HostCgroup(f"{self._directory.name}-{name}", self._journal),
            disk=disk,
            home=home,
            log=self._logs / f"{name}.log",
            mounts=[
                Mount("none", options, str(source), target)
                for options, directories in binds.items()
                for target, source in sorted(directories.items())
            ]
            + [self._new_disk(name, target) for target in extra_disks],
            has_ipv4=has_ipv4,
        )
        self.hosts.append(host)
        host.power_on()
        return host

    def _new_disk(self, host_name: str, target: str) -> Mount:
        image = self._directory / "disks" / f"{host_name}{target.replace('/', '-')}.img"
        lazy = "lazy_itable_init=1,lazy_journal_init=1"
        image.touch()
        subprocess.run(["mke2fs", "-q", "-t", "ext4", "-E", lazy, image, "16G"], check=True)
        return Mount("ext4", "loop,noinit_itable", str(image), target)

    def close(self) -> None:
        on_each(self.hosts, Host.power_off)


def on_each(hosts: Iterable[Host], action: Callable[[Host], object]) -> None:
    """Act on several hosts at the same time, such as with `Host.power_off`."""
    with ThreadPoolExecutor(max_workers=32) as pool:
        list(pool.map(action, hosts))


@contextlib.contextmanager
def running_lab(logs: Path) -> Iterator[Lab]:
    """Yield an empty lab, with this thread on its LAN. Each host's journal is written to a file in `logs`."""
    if reason := missing():
        raise RuntimeError(f"the lab {reason}")
    # The LAN has no route to a package mirror.
    for suite in ("", disks.SERVER_SUITE, disks.OLDEST_SUITE):
        disks.images(suite)
    # /tmp may be in memory, and each disk takes about a gigabyte.
    directory = Path(tempfile.mkdtemp(prefix=f"{FOLDER}lab-", dir="/var/tmp"))
    directory.chmod(0o755)
    journal = UndoList(run_id=directory.name)
    journal.note("folder", str(directory))
    try:
        with private_lan() as lan, contextlib.closing(Lab(directory, logs, lan, journal)) as lab:
            yield lab
    finally:
        journal.undo_all()
