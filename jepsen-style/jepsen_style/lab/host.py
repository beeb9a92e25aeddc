"""One lab host: systemd in its own namespaces and cgroup, on an ext4 disk image."""

import contextlib
import fcntl
import itertools
import os
import shlex
import shutil
import signal
import struct
import subprocess
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import IO

import psutil

from jepsen_style.lab.cgroups import HostCgroup, Mount, hierarchies
from jepsen_style.lab.lan import GATEWAY, GATEWAY6, Lan, address_of, ipv6_address_of
from nomadpy.demo.client import until

_TIMEOUT_S = 300
_ENVIRONMENT = {
    "PATH": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "LANG": "C.UTF-8",
    "AWS_EC2_METADATA_DISABLED": "true",
}
_BOOT = Path(__file__).with_name("boot.sh")
_NAMESPACES = ("--net", "--mount", "--uts", "--ipc", "--pid")
# Hosts share the machine's clock and kernel.
_RESTRICT = ("setpriv", "--bounding-set", "-sys_time,-sys_module,-sys_rawio,-syslog,-mac_admin")
# This kills the host when its input closes, so that it never outlives the process that started it.
_TETHER = ("sh", "-c", 'exec 3<&0; (read _ <&3; kill -KILL 0) >&- & exec "$@" 3<&-', "-")
_EXT4_IOC_SHUTDOWN = 0x8004587D
_EXT4_GOING_FLAGS_NOLOGFLUSH = 2


class Host:
    """Create one with `Lab.add`.

    address: its IPv4 address, or the same as `address6` if it has none.
    home: where commands run. It is outside of the host's disk, and has the same path on this machine and every host.
    log: the host's journal as text, over all of its boots.
    """

    def __init__(
        self,
        name: str,
        number: int,
        *,
        lan: Lan,
        cgroup: HostCgroup,
        disk: Path,
        home: Path,
        log: Path,
        mounts: Sequence[Mount],
        has_ipv4: bool = True,
    ) -> None:
        self.name, self.address6 = name, ipv6_address_of(number)
        self.address = address_of(number) if has_ipv4 else self.address6
        self.home, self.log = home, log
        self._mac = f"02:00:00:00:00:{number:02x}"
        self._lan, self._cgroup, self._disk = lan, cgroup, disk
        self._mounts = [*hierarchies(), *mounts]
        self._launcher: subprocess.Popen[bytes] | None = None
        self._init: psutil.Process | None = None

    def __repr__(self) -> str:
        return f"<Host {self.name}>"

    @property
    def is_on(self) -> bool:
        init = self._init
        return init is not None and init.is_running()

    @property
    def pid(self) -> int:
        """This machine's PID of the host's systemd."""
        init = self._init
        if init is None or not init.is_running():
            raise ProcessLookupError(f"{self.name} is powered off")
        return init.pid

    # -- power --------------------------------------------------------------------------------------------------

    def power_on(self) -> None:
        """Boot the host, and return once systemd has started or given up on every enabled unit."""
        if self.is_on:
            return
        self._release()
        self._cgroup.create()
        variables = {
            "NAME": self.name,
            "ADDRESS": self.address,
            "ADDRESS6": self.address6,
            "MAC": self._mac,
            "GATEWAY": GATEWAY,
            "GATEWAY6": GATEWAY6,
            "LAN": self._lan.namespace,
            "DISK": str(self._disk),
            "MOUNT_POINT": str(self._disk.parent),
            "LOG": str(self.log),
            "RESTRICT": " ".join(_RESTRICT),
        }
        command = [*_TETHER, "unshare", *_NAMESPACES, "--kill-child", *self._cgroup.entering()]
        command += ["unshare", "--cgroup", str(_BOOT), *itertools.chain(*self._mounts)]
        with self.log.open("ab") as log:
            self._launcher = subprocess.Popen(
                command,
                env=_ENVIRONMENT | variables,
                cwd="/",
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                start_new_session=True,
            )
        # Until this line, the host's root directory is still the machine's.
        assert self._launcher.stdout is not None
        if self._launcher.stdout.readline() != b"isolated\n":
            raise RuntimeError(f"{self.name} did not boot:\n{self.journal()[-2000:]}")
        own = os.readlink("/proc/self/ns/pid")
        children = psutil.Process(self._launcher.pid).children()
        (self._init,) = (c for c in children if os.readlink(f"/proc/{c.pid}/ns/pid") != own)
        until(self._has_booted, seconds=_TIMEOUT_S, what=f"{self.name} to boot", every_s=0.2)

    def _has_booted(self) -> bool:
        if not self.path("/run/systemd/private").exists():
            return False
        state = self.attempt("systemctl is-system-running --wait", _TIMEOUT_S).stdout.strip()
        return state in ("running", "degraded")

    def power_off(self) -> None:
        """Cut the power. Unsynced writes are lost, and peers get no resets."""
        try:
            if self.is_on:
                self.unplug()
                self.freeze()
                self._drop_unsynced_writes()
        finally:
            self._release()

    def shut_down(self) -> None:
        """Shut the host down cleanly, and return once it is off."""
        # The shutdown may kill this command before it exits.
        self.attempt("systemctl poweroff")
        until(lambda: not self.is_on, seconds=_TIMEOUT_S, what=f"{self.name} to shut down")
        self._release()

    def reboot(self) -> None:
        self.shut_down()
        self.power_on()

    @contextlib.contextmanager
    def restarting(self) -> Iterator[None]:
        """Boot the host again whenever it shuts itself down during the block, as firmware does after `reboot`."""
        finished = threading.Event()

        def watch() -> None:
            while not finished.wait(0.5):
                self.power_on()

        with ThreadPoolExecutor(1) as pool:
            watcher = pool.submit(watch)
            try:
                yield
            finally:
                finished.set()
                watcher.result()

    def save_disk(self, image: Path) -> None:
        """Take a snapshot of the disk, as a provider does. The host must be off."""
        self._copy_image(self._disk, image)

    def restore_disk(self, image: Path) -> None:
        """Replace the disk with a snapshot of this host or another. The host must be off."""
        self._copy_image(image, self._disk)

    def _copy_image(self, source: Path, target: Path) -> None:
        if self.is_on:
            raise RuntimeError(f"{self.name} is running; power it off first")
        subprocess.run(["cp", "--sparse=always", source, target], check=True)

    def limit_memory(self, memory_mb: int) -> None:
        """Make the host this small. Its /proc/meminfo is then a fixed file, with half of the memory available."""
        self._cgroup.limit_memory(memory_mb)
        sizes = {"MemTotal": memory_mb << 10, "MemAvailable": memory_mb << 9}
        names = (line.partition(":")[0] for line in Path("/proc/meminfo").read_text().splitlines())
        self.write("/etc/meminfo", "\n".join(f"{name}: {sizes.get(name, 0)} kB" for name in names))
        self.run("echo /etc/meminfo /proc/meminfo none bind >>/etc/fstab && mount -a && sync -f /")

    def freeze(self) -> None:
        """Suspend every process. The host's kernel still acknowledges and forwards packets."""
        self._cgroup.freeze()

    def thaw(self) -> None:
        self._cgroup.thaw()

    def _drop_unsynced_writes(self) -> None:
        root = os.open(self.path("/"), os.O_RDONLY)
        try:
            device = os.fstat(root).st_dev
            backing = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}")
            if f"/dev/{backing.resolve().name}" not in self._loop_devices():
                raise RuntimeError(f"the root of {self.name} is not on {self._disk}")
            fcntl.ioctl(root, _EXT4_IOC_SHUTDOWN, struct.pack("I", _EXT4_GOING_FLAGS_NOLOGFLUSH))
        finally:
            os.close(root)

    def _loop_devices(self) -> list[str]:
        query = ["losetup", "--noheadings", "--output", "NAME", "--associated", str(self._disk)]
        return subprocess.check_output(query, text=True).split()

    def _release(self) -> None:
        """Kill what is left of the last boot, and wait until the kernel has unmounted the disk."""
        if self._launcher is None:
            return
        # Kill them while they are frozen, so that none reacts to another's death.
        for process in filter(None, (*self.processes(), self._init)):
            with contextlib.suppress(psutil.NoSuchProcess):
                process.send_signal(signal.SIGKILL)
        self._init = None
        self._cgroup.remove()
        self._launcher.communicate()
        self._launcher = None
        self._lan.remove_port(self.name)
        until(lambda: not self._loop_devices(), seconds=_TIMEOUT_S, what=f"{self._disk} to detach")

    # -- network ------------------------------------------------------------------------------------------------

    def unplug(self) -> None:
        self._lan.ip("link", "set", self.name, "nomaster")

    def plug(self) -> None:
        self._lan.ip("link", "set", self.name, "master", "lan")

    def change_address(self, number: int) -> None:
        self.address = address_of(number)
        self.run(
            f"ip -4 address flush dev eth0 && ip address add {self.address}/24 dev eth0"
            f" && ip route add default via {GATEWAY}"
        )

    # -- commands and files -------------------------------------------------------------------------------------

    def inside(self) -> list[str]:
        """Return a command prefix that runs a program on the host."""
        enter = ["nsenter", f"--target={self.pid}", *_NAMESPACES, "--cgroup"]
        return [*self._cgroup.entering(), *enter, *_RESTRICT]

    def attempt(self, script: str, timeout_s: float = 900) -> subprocess.CompletedProcess[str]:
        """Run a Bash script as root. The result's stdout includes stderr."""
        return subprocess.run(
            [*self.inside(), "bash", "-c", f"cd\n{script}"],
            env=_ENVIRONMENT | {"HOME": str(self.home)},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            errors="replace",
            timeout=timeout_s,
        )

    def run(self, script: str) -> str:
        """Like `attempt`, but return the output. Raises RuntimeError if the script fails."""
        done = self.attempt(script)
        if done.returncode:
            raise RuntimeError(f"{self.name}: exit code {done.returncode}: {script}\n{done.stdout}")
        return done.stdout

    def write(self, path: str, text: str) -> None:
        """Write a file and create its directory. Both survive a power cut."""
        file, content = shlex.quote(str(path)), shlex.quote(text.rstrip())
        self.run(f'mkdir -p "$(dirname {file})" && printf "%s\\n" {content} >{file} && sync {file}')

    def feed(self, script: str, stdin: IO[bytes]) -> None:
        """Run a script that reads a file or pipe of this machine, and sync what it wrote."""
        command = [*self.inside(), "bash", "-ec", f"{script}\nsync -f /"]
        subprocess.run(
            command, env=_ENVIRONMENT, stdin=stdin, stdout=subprocess.DEVNULL, check=True
        )

    def install(self, *packages: str) -> None:
        """Install some of the packages that build.sh makes available."""
        install = f"apt-get install -qqy --no-install-recommends {shlex.join(packages)}"
        self.run(f"apt-get update -qq && DEBIAN_FRONTEND=noninteractive {install} && sync -f /")

    @contextlib.contextmanager
    def full_disk(self, free_mb: int = 0) -> Iterator[None]:
        """Fill the host's disk until the block ends. The filler takes almost no space on this machine."""
        size = shutil.disk_usage(self.path("/")).free - (max(free_mb, 16) << 20)
        self.run(f"fallocate --length {size} /filler")
        if not free_mb:
            self.attempt("cat /dev/zero >>/filler")
        yield
        self.run("rm /filler")

    def path(self, path: str) -> Path:
        """Return where this process finds one of the running host's files. Absolute symlinks lead out of the host."""
        return Path(f"/proc/{self.pid}/root{path}")

    def main_pid(self, unit: str) -> int:
        """Return the host's PID of a unit's main process, or 0 if it is not running."""
        return int(self.run(f"systemctl show --value --property=MainPID {unit}"))

    def kill(self, unit: str) -> None:
        """Send SIGKILL to a unit's main process, and wait until systemd has restarted it."""
        pid = self.main_pid(unit)
        self.run(f"systemctl kill --kill-whom=main --signal=KILL {unit}")

        def has_restarted() -> bool:
            is_new = self.main_pid(unit) not in (0, pid)
            return is_new and not self.attempt(f"systemctl is-active {unit}").returncode

        until(has_restarted, seconds=_TIMEOUT_S, what=f"{unit} to restart", every_s=0.5)

    def processes(self) -> list[psutil.Process]:
        """Return the descendants of the host's systemd, parents first."""
        init = self._init
        try:
            return init.children(recursive=True) if init else []
        except psutil.NoSuchProcess:
            return []

    def pids(self, argument: str) -> set[int]:
        """Return this machine's PIDs of the host's processes that have this command-line argument."""
        pids = set()
        for process in self.processes():
            with contextlib.suppress(psutil.Error):
                if argument in process.cmdline():
                    pids.add(process.pid)
        return pids

    def journal(self) -> str:
        return self.log.read_text(errors="replace")
