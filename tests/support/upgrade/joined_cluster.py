"""Hosts created by `cluster init` and `cluster join` on loopback addresses, each running a chosen version."""

import contextlib
import os
import signal
import ssl
import subprocess
import sys
import tempfile
from pathlib import Path

from jepsen_style.fixtures.release import extract

from nomadpy.demo.client import ApiClient
from nomadpy.demo.leftovers import end_processes_of, remove_folder
from nomadpy.runtime.files.data_dir_lock import is_locked
from tests.support.waiting import wait

CHECKOUT = Path(__file__).parents[3]


def release(commit: str, directory: Path) -> Path:
    """Extract a release's packages from the history."""
    extract(commit, directory)
    return directory


class VersionedHost:
    def __init__(self, root: Path, name: str, address: str, software: Path, config: str) -> None:
        self.name, self.address, self.software = name, address, software
        self.data_dir = root / name
        self.config_dir = self.data_dir / "config"
        self.config_dir.mkdir(parents=True)
        (self.config_dir / "own.hcl").write_text(config)
        self.token = ""

    def _launch(self, *words):
        inherited = {k: v for k, v in os.environ.items() if not k.startswith(("NOMAD_", "AWS_"))}
        return {
            "args": [sys.executable, "-m", "nomadpy", *map(str, words)],
            "cwd": self.data_dir,
            "env": inherited | {"PYTHONPATH": str(self.software)},
        }

    def run(self, *words, status=0, **variables) -> str:
        launch = self._launch(*words)
        launch["env"] |= variables
        done = subprocess.run(**launch, capture_output=True, text=True, timeout=300)
        assert done.returncode == status, done.stdout + done.stderr
        return done.stdout + done.stderr if status else done.stdout

    def set_up(self, *words, **variables) -> None:
        """Run `cluster init` or `cluster join`."""
        flags = ("-data-dir", self.data_dir, "-bind", self.address, "-node", self.name)
        self.run("cluster", *words, *flags, "-no-service", "-raw-exec", **variables)
        self.load_token()

    def load_token(self) -> None:
        if (admin := self.config_dir / "admin.env").exists():
            self.token = admin.read_text().split("NOMAD_TOKEN=")[1].strip()

    def join(self, server: VersionedHost, role: str) -> None:
        self.set_up("join", server.api.put("/v1/cluster/join-token", {"Role": role})["Token"])
        self.token = server.token

    @property
    def ca_file(self) -> Path:
        return self.config_dir / "nomad-agent-ca.pem"

    @property
    def api(self) -> ApiClient:
        context = ssl.create_default_context(cafile=self.ca_file)
        return ApiClient(f"{self.address}:4646", context, token=self.token)

    def cli(self, *words, status=0, **variables) -> str:
        return self.run(
            *words,
            status=status,
            NOMAD_ADDR=f"https://{self.address}:4646",
            NOMAD_CACERT=str(self.ca_file),
            NOMAD_TOKEN=self.token,
            **variables,
        )

    def stats(self) -> dict:
        return wait(lambda: self.api.get("/v1/agent/self"), f"{self.name} to respond")["stats"]

    def log(self) -> str:
        return (self.data_dir / "agent.log").read_text()

    def stop(self) -> None:
        os.kill(int((self.data_dir / "agent.lock").read_text()), signal.SIGTERM)
        wait(lambda: not is_locked(self.data_dir), f"{self.name} to exit")

    def restart(self, software: Path) -> None:
        self.stop()
        self.software = software
        self.start()

    def start(self) -> None:
        self.launch()
        self.stats()

    def launch(self) -> None:
        launch = self._launch("agent", "-config", self.config_dir)
        launch["args"] = ["setsid", "-f", *launch["args"]]
        with (self.data_dir / "agent.log").open("ab") as log:
            subprocess.run(**launch, stdout=log, stderr=log, check=True)


@contextlib.contextmanager
def hosts(subnet: str):
    """Yield a function that adds a host. subnet: the first three numbers of the addresses."""
    root = Path(tempfile.mkdtemp(prefix="nomadpy-joined-"))
    root.chmod(0o755)
    added: list[VersionedHost] = []

    def add(name: str, software: Path = CHECKOUT, config: str = "") -> VersionedHost:
        added.append(VersionedHost(root, name, f"{subnet}.{len(added) + 1}", software, config))
        return added[-1]

    try:
        yield add
    finally:
        end_processes_of(root)
        for log in sorted(root.glob("*/agent.log")):
            print(f"--- {log}", *log.read_text().splitlines()[-40:], sep="\n")
        remove_folder(root)
