"""A laptop whose user is not root, and servers as a provider delivers them: with the laptop's SSH key and no nomadpy."""

import platform
import re
import shlex
import stat
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from jepsen_style.lab import disks

from nomadpy.provisioning.host.layers import PYTHON
from nomadpy.provisioning.software.locks import channel_url
from nomadpy.provisioning.software.runtime import layers_for
from tests.support import locked_requirements, partners
from tests.support.cli.screen import TerminalProcess
from tests.support.docs.doc_blocks import ROOT
from tests.support.drill.drill_releases import PREVIOUS

_USER = """
set -e
useradd --no-create-home --home-dir "$PWD" --groups docker dev
mkdir -p .ssh
ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519
printf 'StrictHostKeyChecking accept-new\\nLogLevel ERROR\\n' >.ssh/config
chown -hR dev: .
"""
_SETS_UP_HOSTS = re.compile(r"nomadpy cluster (init|add|replace|restore)(?= .*root@)")
_CHANNEL = "NOMADPY_CONDA_CHANNEL=file:///srv/pypi"
_AS_USER = "setpriv --reuid dev --regid dev --init-groups"
if not ROOT.stat().st_mode & stat.S_IXOTH:
    # The user must be able to read a checkout that only root can enter.
    _AS_USER += " --inh-caps +dac_read_search --ambient-caps +dac_read_search"
# The checkout is read-only, so its bytecode goes elsewhere.
_COMMAND = f"""#!/bin/sh
PYTHONPATH={ROOT} PYTHONPYCACHEPREFIX=/var/tmp/bytecode exec {Path(sys.executable).with_name("nomadpy")} "$@"
"""


def package_index(suite=""):
    """Return a directory that stands in for PyPI and conda-forge, with the files that this version and the previous release have locked."""
    show = ["git", "show", f"{PREVIOUS}:{locked_requirements.FILE.relative_to(ROOT)}"]
    previous = subprocess.check_output(show, cwd=ROOT)
    runtime = layers_for(platform.machine(), is_server=True, may_compile=False)
    current = "".join(layer.requirements for layer in runtime).encode()

    def download(directory):
        (wheel,) = Path("/usr/share/python-wheels").glob("pip-*.whl")
        pip = ("/usr/bin/python3", wheel / "pip", "download", "--disable-pip-version-check")
        pip += ("-qd", directory)
        for lock, python in ((previous, disks.python_version(suite)), (current, PYTHON)):
            with tempfile.NamedTemporaryFile(buffering=0) as requirements:
                requirements.write(lock)
                locked = (*pip, "--use-pep517", "--no-deps", "-r", requirements.name)
                partners.install(*locked, f"--python-version={python}")
        partners.install(*pip, "setuptools", "wheel")
        for line in runtime[0].packages.splitlines():
            path = line.split()[0]
            curl = ("curl", "-fsSL", "--retry", "2", "--create-dirs", "-o", directory / path)
            partners.install(*curl, channel_url() + path)

    inputs = previous + current + (runtime[0].packages + suite).encode()
    return disks.cached("pypi", inputs, download)


def offline_runtime():
    """Return a directory with the archives of the runtime's layers."""
    runtime = layers_for(platform.machine(), is_server=True, may_compile=False)

    def download(directory):
        command = (sys.executable, "-m", "nomadpy", "cluster", "download")
        partners.install(*command, f"-arch={platform.machine()}", directory)
        next(directory.glob("nomadpy-*")).unlink()

    return disks.cached("runtime", repr(runtime).encode(), download)


class Laptop:
    """project: the directory in which the user types."""

    accepts_firewall_rules = True

    def __init__(self, lab, project, host=None, *, public_ca=None):
        """host: a host that has the CLI. By default, a new one runs it from this checkout.

        public_ca: a certificate file that the laptop and its servers trust as they would a public CA.
        """
        self._public_ca = public_ca
        self._lab, self.host = lab, host or self.host_with_checkout(lab)
        self.project = self.host.home / project
        self.project.mkdir()
        self.host.run(_USER)
        self._trust_public_ca(self.host)

    @staticmethod
    def host_with_checkout(lab, name="laptop", number=2):
        directories = {str(ROOT), sys.prefix, sys.base_prefix} - {"/usr"}
        host = lab.add(name, number=number, read_only={path: Path(path) for path in directories})
        host.write("/usr/local/bin/nomadpy", _COMMAND)
        host.run("chmod +x /usr/local/bin/nomadpy /root")
        return host

    def rent_server(
        self, name, image="typical", *, suite=disks.SERVER_SUITE, read_only=(), has_ipv4=True
    ):
        """Return a new host that accepts this laptop's key for root. See `Lab.add`."""
        mounts = {"/srv/pypi": package_index(suite), **dict(read_only)}
        host = self._lab.add(name, image=image, read_only=mounts, suite=suite, has_ipv4=has_ipv4)
        host.write("/etc/pip.conf", "[global]\nno-index = true\nfind-links = /srv/pypi")
        host.write(
            "/root/.ssh/authorized_keys", (self.host.home / ".ssh/id_ed25519.pub").read_text()
        )
        self._trust_public_ca(host)
        return host

    def _trust_public_ca(self, host):
        if self._public_ca:
            host.write("/usr/local/share/ca-certificates/lab.crt", self._public_ca.read_text())
            host.run("update-ca-certificates && sync -f /")

    @property
    def transcript(self):
        """The output of the latest `type_in` so far."""
        return (self.host.home / "output").read_text()

    def attempt(self, command, redirection=""):
        """Run a command as the user, in the project's directory."""
        # As on a person's terminal, `up` does not wait for the watch of its release.
        as_user = f"NOMADPY_MONITOR=false {_CHANNEL} {_AS_USER} bash -c {shlex.quote(command)}"
        return self.host.attempt(f"cd {self.project}; {as_user} {redirection}", timeout_s=1800)

    def type_in(self, command, *, fails=False):
        """Like `attempt`, but check the exit code, and print and return the output."""
        command = self._answered(command)
        print(f"{time.strftime('%X')} $ {command}", flush=True)
        result = self.attempt(command, ">../output 2>&1")
        print(self.transcript, end="", flush=True)
        assert bool(result.returncode) == fails, f"{command}\n{self.transcript}"
        return self.transcript

    def type_on_terminal(self, command, *, prompts=()):
        """Run a command on a terminal of 80 columns, agree to its prompts, and return the finished `TerminalProcess`."""
        print(f"{time.strftime('%X')} $ {command}", flush=True)
        as_user = f"{_AS_USER} bash -c {shlex.quote(self._answered(command))}"
        environment = (
            f"HOME={self.host.home}",
            "PATH=/usr/local/bin:/usr/bin:/bin",
            "TERM=xterm",
            "LANG=C.UTF-8",
            _CHANNEL,
        )
        terminal = TerminalProcess(
            *self.host.inside(),
            "env",
            "-i",
            *environment,
            "bash",
            "-c",
            f"cd {self.project}; {as_user}",
        )
        try:
            for prompt in prompts:
                terminal.until(prompt, limit_s=1800)
                terminal.type("y\n")
            print(terminal.until("", limit_s=1800), flush=True)
        finally:
            status = terminal.close()
        assert status == 0, f"{command}\n{terminal.screen.text}"
        return terminal

    def _answered(self, command):
        """Without a terminal, setup cannot ask whether to add firewall rules, so a flag gives the answer."""
        if not self.accepts_firewall_rules or "-open-firewall" in command:
            return command
        return _SETS_UP_HOSTS.sub(r"\g<0> -open-firewall", command)
