"""One agent, Nomad or nomadpy, as probes use it. Both get the same configuration."""

import json
import os
import shutil
import signal
import subprocess
import threading
import urllib.error
import urllib.request
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from tests.compare.programs import NOMADPY
from tests.support.safeguards import lifted
from tests.support.waiting import wait

ADDRESS = "http://127.0.0.1:4646"
NODE_IP = "10.98.0.2"
PAUSE_IMAGE = "pause:local"
WAIT_S = float(os.environ.get("NOMADPY_COMPARE_WAIT_S", "120"))
_CNI_PLUGINS = Path("/usr/lib/cni")
_OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))
ENVIRONMENT = {
    "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "HOME": "/root",
    "LANG": "C.UTF-8",
    "TZ": "UTC",
    "CHECKPOINT_DISABLE": "1",
    "AGENT_VARIABLE": "from the agent",
}
_CONFIG = """
name       = "probe-node"
data_dir   = "{folder}/data"
bind_addr  = "127.0.0.1"

disable_update_check = true

advertise {{
  http = "127.0.0.1"
  rpc  = "127.0.0.1"
  serf = "127.0.0.1"
}}
limits {{
  http_max_conns_per_client = 0
}}
consul {{
  auto_advertise   = false
  server_auto_join = false
  client_auto_join = false
}}
server {{
  enabled          = true
  bootstrap_expect = 1
}}
client {{
  enabled           = true
  node_class        = "probe-class"
  network_interface = "eth0"
  cni_path          = "{folder}/cni"
  cpu_total_compute = 100000
  memory_total_mb   = 100000

  gc_max_allocs            = 10000
  gc_disk_usage_threshold  = 100
  gc_inode_usage_threshold = 100

  meta {{
    rack        = "r1"
    "with.dots" = "dotted"
    with-dash   = "dashed"
  }}
  options = {{
    "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean,consul,vault"
  }}
  chroot_env {{
    "{folder}/bin" = "/bin"
    "/etc/passwd"  = "/etc/passwd"
    "/etc/group"   = "/etc/group"
    "/etc/hosts"   = "/etc/hosts"
  }}
  host_volume "shared-r1" {{
    path = "{folder}/volume"
  }}
  template {{
    function_denylist = ["plugin", "writeToFile", "sprig_b32*"]
  }}
}}
plugin "raw_exec" {{
  config {{
    enabled = true
  }}
}}
plugin "docker" {{
  config {{
    endpoint    = "{docker}"
    infra_image = "{pause}"
    gc {{
      image = false
    }}
  }}
}}
"""
# Nomad places bridge networks only where the plugins report a version, which Debian's do not.
_CNI_WRAPPER = """#!/bin/sh
[ -n "$CNI_COMMAND" ] && exec {plugin}
echo "CNI {name} plugin v1.1.1"
"""


def like_nomad(program: Sequence[str]) -> str:
    """Return the configuration that turns off the defaults in which nomadpy is stricter than Nomad."""
    if list(program) != NOMADPY:
        return ""
    return lifted() + 'client {\n  options {\n    "ephemeral_disk.enforce" = "true"\n  }\n}\n'


class ApiError(OSError):
    def __init__(self, path: str, status: int, body: str) -> None:
        super().__init__(f"{path}: {status} {body}")
        self.status, self.body = status, body


def until(
    condition: Callable[[], Any], what: str, seconds: float = WAIT_S, every_s: float = 0.4
) -> Any:
    """Return the first true result of `condition`. Failed requests are retried. Raises TimeoutError."""
    return wait(condition, what, seconds, every_s=every_s, ignoring=OSError)


class Agent:
    """A server and client in one process, shared by the probes that run in parallel.

    token: sent with every request; a probe with an agent of its own may set it.
    """

    def __init__(
        self, program: Sequence[str], folder: Path, docker: str, config: str, probes: int
    ) -> None:
        self.program = list(program)
        self.folder = folder
        self.token = ""
        self._process: subprocess.Popen[bytes] | None = None
        self._working = probes
        self._waiting = 0
        self._restarts = 0
        self._condition = threading.Condition()
        for name in ("bin", "cni", "volume"):
            (folder / name).mkdir(parents=True)
        shutil.copy(shutil.which("busybox") or "busybox", folder / "bin" / "busybox")
        for plugin in _CNI_PLUGINS.iterdir():
            wrapper = folder / "cni" / plugin.name
            wrapper.write_text(_CNI_WRAPPER.format(plugin=plugin, name=plugin.name))
            wrapper.chmod(0o755)
        base = _CONFIG.format(folder=folder, docker=docker, pause=PAUSE_IMAGE)
        (folder / "base.hcl").write_text(base + like_nomad(program))
        (folder / "probe.hcl").write_text(config or "# No settings of its own.\n")

    # -- for probes -------------------------------------------------------------------------------

    def text(self, path: str, body: Any = None, method: str | None = None) -> str:
        """Send a request, by default GET without a body and PUT with one. Raises ApiError."""
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(
            ADDRESS + path,
            data,
            {"X-Nomad-Token": self.token} if self.token else {},
            method=method or ("PUT" if data else "GET"),
        )
        try:
            with _OPENER.open(request, timeout=60) as response:
                return response.read().decode(errors="backslashreplace")
        except urllib.error.HTTPError as error:
            raise ApiError(path, error.code, error.read().decode()) from None

    def call(self, path: str, body: Any = None, method: str | None = None) -> Any:
        """As `text`, with the response decoded from JSON."""
        return json.loads(self.text(path, body, method) or "null")

    def cli(
        self, *arguments: str, stdin: str = "", cwd: Path | None = None
    ) -> subprocess.CompletedProcess[str]:
        """Run the program's command line against this agent."""
        return subprocess.run(
            [*self.program, *arguments],
            input=stdin,
            capture_output=True,
            text=True,
            cwd=cwd or self.folder,
            env=ENVIRONMENT | {"NOMAD_ADDR": ADDRESS, "NOMAD_TOKEN": self.token},
            timeout=WAIT_S,
        )

    def restart(self) -> None:
        """Restart the agent once every other probe has finished or is waiting here too. Tasks keep running."""
        with self._condition:
            restarts = self._restarts
            self._waiting += 1
            self._condition.wait_for(
                lambda: self._restarts > restarts or self._waiting == self._working
            )
            if self._restarts == restarts:
                try:
                    self._stop()
                    self.start()
                finally:
                    self._restarts, self._waiting = restarts + 1, 0
                    self._condition.notify_all()

    # -- for the sandbox --------------------------------------------------------------------------

    def start(self) -> None:
        configs = [f"-config={self.folder / name}" for name in ("base.hcl", "probe.hcl")]
        with (self.folder / "agent.log").open("ab") as log:
            process = self._process = subprocess.Popen(
                [*self.program, "agent", *configs],
                stdout=log,
                stderr=log,
                cwd=self.folder,
                env=ENVIRONMENT,
                start_new_session=True,
            )
        until(lambda: process.poll() is not None or self._is_ready(), "the agent to start")
        if process.poll() is not None:
            raise RuntimeError(f"the agent exited:\n{(self.folder / 'agent.log').read_text()}")

    def probe_finished(self) -> None:
        with self._condition:
            self._working -= 1
            self._condition.notify_all()

    def close(self) -> None:
        """Stop all jobs, so that their networks and cgroups are removed, then the agent."""
        try:
            for job in self.call("/v1/jobs?namespace=*"):
                if job["Status"] != "dead":
                    query = f"namespace={job['Namespace']}&no_shutdown_delay=true"
                    self.call(f"/v1/job/{job['ID']}?{query}", method="DELETE")
            until(self._is_idle, "all allocations to stop")
        finally:
            self._stop()
            if keep := os.environ.get("NOMADPY_COMPARE_LOGS"):
                name = "nomadpy" if self.program == NOMADPY else "nomad"
                shutil.copy(self.folder / "agent.log", Path(keep, f"{name}-{self.folder.name}.log"))

    def _is_idle(self) -> bool:
        allocs = self.call("/v1/allocations?namespace=*&task_states=false")
        return not any(alloc["ClientStatus"] in ("pending", "running") for alloc in allocs)

    def _is_ready(self) -> bool:
        try:
            nodes = self.call("/v1/nodes")
        except ApiError as error:
            # With ACLs on, the probe has to bootstrap them before anyone can see the node.
            return error.status == 403 and bool(self.call("/v1/status/leader"))
        return any(node["Status"] == "ready" for node in nodes)

    def _stop(self) -> None:
        assert self._process is not None
        self._process.send_signal(signal.SIGINT)
        self._process.wait(WAIT_S)
