"""A QEMU guest with no route out. Its SSH, API and HTTPS ports are forwarded to this machine's loopback address."""

import base64
import http.client
import json
import os
import socket
import ssl
import subprocess
import time
from pathlib import Path

TIMEOUT_S = 420.0
# Under software emulation, systemd's default timeouts can expire during boot.
KERNEL_OPTIONS = (
    "root=/dev/vda rw console=ttyS0 quiet mitigations=off"
    " systemd.default_device_timeout_sec=600 systemd.default_timeout_start_sec=900"
)


class NotYetError(Exception):
    """A command or request failed; `Guest.until` retries it."""


def free_port():
    with socket.socket() as sock:
        sock.bind(("127.0.0.1", 0))
        return sock.getsockname()[1]


class Guest:
    """Boots the disk that image.sh built in `cache`."""

    def __init__(self, cache: Path, disk="disk", options=(), memory_mb=2048, write_mb_per_s=0):
        """options: more arguments for QEMU. write_mb_per_s: the disk's limit, or 0."""
        self._throttle = f"throttling.bps-write={write_mb_per_s << 20}"
        self._options, self._memory_mb, self.web_port = options, memory_mb, free_port()
        self.cache, self._disk = cache, cache / f"{disk}.img"
        self._ssh_port, self._api_port = free_port(), free_port()
        self._qemu = None
        self._tls = None
        self._token = ""

    @property
    def destination(self):
        return f"root@127.0.0.1:{self._ssh_port}"

    def power_on(self):
        accel = os.environ.get("NOMADPY_HOST_ACCEL", "tcg")
        forwards = f"hostfwd=tcp:127.0.0.1:{self._ssh_port}-:22,hostfwd=tcp:127.0.0.1:{self._api_port}-:4646"
        forwards += f",hostfwd=tcp:127.0.0.1:{self.web_port}-:443"
        self._qemu = subprocess.Popen(
            [
                *("qemu-system-x86_64", "-accel", accel, "-smp", "2", "-m", str(self._memory_mb)),
                *(
                    "-cpu",
                    "host" if accel == "kvm" else "Nehalem",
                    "-nodefaults",
                    "-display",
                    "none",
                ),
                *("-chardev", f"file,id=console,path={self.cache}/console.log,append=on"),
                *("-serial", "chardev:console", "-device", "virtio-rng-pci"),
                *("-kernel", self.cache / "vmlinuz", "-initrd", self.cache / "initrd"),
                *("-append", KERNEL_OPTIONS),
                *("-drive", f"file={self._disk},format=raw,if=virtio,{self._throttle}"),
                *("-netdev", f"user,id=lan,restrict=on,ipv6=off,{forwards}"),
                *("-device", "virtio-net-pci,netdev=lan,mac=52:54:00:00:00:01,romfile="),
                *self._options,
            ],
            stdin=subprocess.DEVNULL,
        )
        self.until(self.boot_id, "SSH answers")

    def disconnect(self):
        self._ssh("-O", "exit")

    def cut_power(self):
        if self._qemu is not None:
            self.disconnect()
            self._qemu.kill()
            self._qemu.wait()
            self._qemu = None

    def reboot(self):
        before = self.boot_id()
        # The connection may drop before the command returns.
        self._ssh("--", "systemctl reboot")
        self.disconnect()
        self.until(lambda: self.boot_id() != before, "the guest has rebooted")

    def boot_id(self):
        return self.run("cat /proc/sys/kernel/random/boot_id")

    def attempt(self, script, stdin=""):
        """Run a shell script as root; it stops at the first command that fails."""
        return self._ssh("--", f"set -e; {script}", stdin=stdin)

    def run(self, script, stdin=""):
        """The output of a script that must succeed."""
        done = self.attempt(script, stdin)
        if done.returncode:
            raise NotYetError(f"{script}: exit code {done.returncode}\n{done.stdout}{done.stderr}")
        return done.stdout.strip()

    def upload(self, directory):
        """Move a directory's contents to root's home directory."""
        if names := [path.name for path in Path(directory).iterdir()]:
            archive = subprocess.check_output(
                ["tar", "-C", directory, "--remove-files", "-c", *names]
            )
            self.run("base64 -d | tar -x", base64.b64encode(archive).decode())

    def log_in(self):
        """Use the CA and the token that `cluster init` created."""
        output = self.run('. /etc/nomadpy/admin.env; echo "$NOMAD_TOKEN"; cat "$NOMAD_CACERT"')
        self._token, _, ca = output.partition("\n")
        self._tls = ssl.create_default_context(cadata=ca)

    def api(self, path, body=None, method=None):
        connection = http.client.HTTPSConnection(
            "127.0.0.1", self._api_port, context=self._tls, timeout=60
        )
        try:
            connection.request(
                method or ("GET" if body is None else "PUT"),
                f"/v1/{path}",
                None if body is None else json.dumps(body),
                {"X-Nomad-Token": self._token},
            )
            response = connection.getresponse()
            data = response.read()
        except (OSError, http.client.HTTPException) as error:
            raise NotYetError(f"{path}: {error!r}") from error
        finally:
            connection.close()
        if response.status != 200:
            raise NotYetError(f"{path}: {response.status} {data.decode()}")
        return json.loads(data)

    def until(self, check, what, timeout_s=TIMEOUT_S):
        """The first true result of `check`."""
        deadline, last = time.monotonic() + timeout_s, None
        while time.monotonic() < deadline:
            assert self._qemu.poll() is None, f"QEMU exited; see {self.cache}/console.log"
            try:
                if last := check():
                    return last
            except NotYetError as error:
                last = error
            time.sleep(2)
        raise AssertionError(f"timed out waiting until {what}; last result: {last}")

    def _ssh(self, *words, stdin=""):
        options = {
            "StrictHostKeyChecking": "no",
            "UserKnownHostsFile": "/dev/null",
            "LogLevel": "ERROR",
            "BatchMode": "yes",
            "ConnectTimeout": "20",
            "ServerAliveInterval": "15",
            "ControlMaster": "auto",
            "ControlPersist": "600",
            "ControlPath": f"{self.cache}/ssh-{self._ssh_port}",
        }
        return subprocess.run(
            [
                *("ssh", "-F", "none", "-i", self.cache / "key", "-p", str(self._ssh_port)),
                *(f"-o{name}={value}" for name, value in options.items()),
                *("root@127.0.0.1", *words),
            ],
            input=stdin,
            capture_output=True,
            text=True,
            timeout=2 * TIMEOUT_S,
            check=False,
        )
