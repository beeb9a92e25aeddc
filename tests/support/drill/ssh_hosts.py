"""Drill hosts that run sshd and have no nomadpy, and a laptop whose user is not root.

The hosts share this machine's programs, so they do not identify as Debian, and setup installs no package on them.
tests/host/ssh_checks.py covers apt.
"""

import hashlib
import shlex
import sys
import time

from tests.support import locked_requirements, partners
from tests.support.drill.production_hosts import DockerHost
from tests.support.private_hosts import unpacked_packages

PASSWORD = "correct horse"

_SSHD = """
for directory in /usr/bin /usr/sbin /usr/lib /usr/libexec; do
    mount -t overlay -o "lowerdir=$directory:$packages$directory" sshd $directory
done
[ -e /opt/nomadpy/current ] || rm -f /usr/local/bin/nomadpy
rm -f /etc/os-release
echo ID=drill >/etc/os-release
printf '[global]\\nno-index = true\\nfind-links = %s\\n' "$downloads" >/etc/pip.conf
cp "$packages/etc/pam.d/sudo" /etc/pam.d/
id sshd || useradd --system sshd
for user in deploy careful; do id $user || useradd --no-create-home --home-dir / $user; done
for user in root deploy careful; do echo "$user:$password"; done | chpasswd
printf 'Defaults umask=0077\\ndeploy ALL=NOPASSWD: ALL\\ncareful ALL=ALL\\n' >/etc/sudoers
echo "$key" >/etc/ssh/drill_keys
[ -e /etc/ssh/drill_host ] || ssh-keygen -q -t ed25519 -N '' -f /etc/ssh/drill_host
mkdir /run/sshd
/usr/sbin/sshd -f /dev/null -h /etc/ssh/drill_host -o AuthorizedKeysFile=/etc/ssh/drill_keys \\
    -o PasswordAuthentication=no -o 'SetEnv=AWS_EC2_METADATA_DISABLED=true' -E /var/log/sshd.log
"""
_LAPTOP = """
set -e
useradd --no-create-home --home-dir "$PWD" --groups docker dev
mkdir -p .ssh app/box/bin
ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519
printf 'StrictHostKeyChecking accept-new\\nLogLevel ERROR\\n' >.ssh/config
cp "$(command -v busybox)" app/box/bin/
chroot app/box /bin/busybox --install -s /bin
chown -hR dev: .
"""


def _downloads():
    """Return a directory that stands in for PyPI, with the published files of the locked dependencies."""
    digest = hashlib.sha256(locked_requirements.FILE.read_bytes()).hexdigest()
    directory = partners.HOME / f"downloads-{digest[:8]}"
    if not directory.exists():
        partial = directory.with_suffix(".partial")
        pip = (
            sys.executable,
            "-m",
            "pip",
            "--python",
            "/usr/bin/python3",
            "download",
            "-qd",
            partial,
        )
        partners.install(*pip, "--use-pep517", "--no-deps", "-r", locked_requirements.FILE)
        partners.install(*pip, "setuptools", "wheel")
        partial.rename(directory)
    return directory


class Server(DockerHost):
    """Accepts the laptop's key for root, for `deploy` with sudo, and for `careful`, whose sudo needs PASSWORD."""

    def start_sshd(self, laptop):
        variables = {
            "packages": unpacked_packages("sshd", "openssh-server libwrap0 sudo"),
            "downloads": _downloads(),
            "password": PASSWORD,
            "key": (laptop.home / ".ssh/id_ed25519.pub").read_text(),
        }
        assignments = (f"{name}={shlex.quote(str(value))}" for name, value in variables.items())
        self.run(f"set -e; {' '.join(assignments)}{_SSHD}")

    def drop_connections(self):
        """Kill the processes that serve SSH sessions, but not the listener."""
        sessions = [
            p for p in self.processes() if p.name().startswith("sshd") and p.ppid() != self.pid
        ]
        assert sessions
        for process in sessions:
            process.kill()


class Laptop(DockerHost):
    def create_user(self):
        self.run(_LAPTOP)

    @property
    def transcript(self):
        """The output of the latest command so far."""
        return (self.home / "output").read_text()

    def type_in(self, command, *, fails=False):
        """Run a command as the user, in the application's directory, and return its output."""
        print(f"{time.strftime('%X')} $ {command}", flush=True)
        as_user = f"setpriv --reuid dev --regid dev --init-groups bash -c {shlex.quote(command)}"
        result = self.attempt(f"cd app; {as_user} >../output 2>&1", timeout_s=1800)
        print(self.transcript, end="", flush=True)
        assert bool(result.returncode) == fails, f"{command}\n{self.transcript}"
        return self.transcript
