"""The process of one node in the cluster under test."""

import os
import subprocess
import sys
import threading
from collections.abc import Sequence
from pathlib import Path

from jepsen_style import launch
from nomadpy.demo.cluster import HOST, Daemon


class HostDaemon(Daemon):
    """A node's process, optionally in its own network namespace.

    Fixtures may change `address`, `data` and `extra` before the first start.
    """

    def __init__(self, name: str, role: str, folder: Path, http: int, rpc: int) -> None:
        super().__init__(name, role, folder, http, rpc)
        self.address = HOST
        self.data = folder / "data"
        self.extra = ""
        self.paused = False
        self.lock = threading.RLock()

    @property
    def http(self) -> str:
        return f"{self.address}:{self.http_port}"

    @property
    def rpc(self) -> str:
        """The RPC address, as host:port."""
        return f"{self.address}:{self.rpc_port}"

    @property
    def alive(self) -> bool:
        """Whether its process exists, paused or not."""
        return self.process is not None and self.process.poll() is None

    def run(self, inside: Sequence[str], env: dict[str, str], mutation: str = "") -> None:
        """Start the process with a command prefix. Mutated nodes use the kit's launcher."""
        command = [sys.executable, "-m", "nomadpy", "agent", "-config", str(self.config_file)]
        if mutation:
            command = launch.command(mutation, self.config_file)
            env = {**env, **launch.environment(os.environ)}
        with self.log_file.open("ab") as log:
            # Every prefix execs the daemon, so signals reach it.
            self.process = subprocess.Popen(
                [*inside, *command],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self.folder,
                env={**os.environ, **env},
                start_new_session=True,
            )
