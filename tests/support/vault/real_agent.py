"""Run one agent, nomadpy or a real Nomad, that is both server and client and can be restarted."""

import contextlib
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

from nomadpy.demo.client import ApiClient, until
from nomadpy.demo.cluster import free_ports
from nomadpy.demo.leftovers import end_processes_of, remove_folder
from tests.compare.programs import NOMADPY

SECOND = 1_000_000_000
MANAGEMENT = "0b6f3c1e-52d4-4a7b-8c19-7e2f5d1b4a63"
_CONFIG = """
data_dir  = "{folder}/data"
bind_addr = "127.0.0.1"
log_level = "DEBUG"

enable_debug         = true
disable_update_check = true

ports {{
  http = {http}
  rpc  = {rpc}
  serf = {serf}
}}
advertise {{
  http = "127.0.0.1"
  rpc  = "127.0.0.1"
  serf = "127.0.0.1"
}}
acl {{
  enabled = true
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
  network_interface = "lo"
  cpu_total_compute = 10000

  options = {{
    "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean,consul"
    "driver.allowlist"     = "raw_exec"
  }}
  template {{
    vault_default_lease_duration = "{poll}"

    wait {{
      min = "100ms"
      max = "1s"
    }}
  }}
}}
plugin "raw_exec" {{
  config {{
    enabled = true
  }}
}}
"""


def vault_block(address):
    identity = 'default_identity {\n aud = ["vault.io"]\n ttl = "1h"\n}'
    return f'vault {{\n enabled = true\n address = "{address}"\n {identity}\n}}\n'


def job(name, templates, *, namespace="default", script="", **task):
    """A service job whose task `t` runs a script and then sleeps. templates: text by file name in secrets/."""
    blocks = [
        {"EmbeddedTmpl": text, "DestPath": f"secrets/{file}", "Splay": 0}
        for file, text in templates.items()
    ]
    task = {
        "Name": "t",
        "Driver": "raw_exec",
        "Config": {"command": "/bin/sh", "args": ["-c", f"{script}\nexec sleep 3600"]},
        "Resources": {"CPU": 20, "MemoryMB": 32},
        "Vault": {},
        "Templates": blocks,
        **task,
    }
    group = {"Name": "g", "Tasks": [task], "ReschedulePolicy": {"Attempts": 0, "Unlimited": False}}
    return {"ID": name, "Name": name, "Namespace": namespace, "TaskGroups": [group]}


class Task:
    """The task of a job from `job`."""

    def __init__(self, agent, alloc_id):
        self._agent, self.alloc_id = agent, alloc_id
        self.folder = agent.folder / "data/alloc" / alloc_id / "t"

    @property
    def state(self):
        states = self._agent.api.get(f"/v1/allocation/{self.alloc_id}").get("TaskStates")
        return (states or {}).get("t") or {"State": "", "Events": []}

    def file(self, name):
        with contextlib.suppress(FileNotFoundError):
            return (self.folder / "secrets" / name).read_text()

    def events(self):
        return [event["DisplayMessage"] for event in self.state["Events"] or ()]

    def until(self, condition, what, seconds=60):
        try:
            return until(condition, seconds=seconds, what=what, every_s=0.2)
        except TimeoutError as error:
            raise AssertionError(f"{error}\n{self.events()}") from None

    def until_running(self):
        self.until(lambda: self.state["State"] in ("running", "dead"), "the task to run")
        assert self.state["State"] == "running", self.events()
        return self

    def until_event(self, words):
        self.until(lambda: any(words in event for event in self.events()), f"event {words!r}")


class RealAgent:
    """An agent with ACLs. `config` is added to the base configuration at each start."""

    def __init__(self, config, *, program=NOMADPY, poll="2s"):
        self.config, self._program = config, program
        self.folder = Path(tempfile.mkdtemp(prefix="nomadpy-vault-"))
        ports = dict(zip(("http", "rpc", "serf"), free_ports(3), strict=True))
        self.address = f"http://127.0.0.1:{ports['http']}"
        self.api = ApiClient(f"127.0.0.1:{ports['http']}", token=MANAGEMENT)
        self._base = _CONFIG.format(folder=self.folder, poll=poll, **ports)
        self.config_file = self.folder / "agent.hcl"
        self._environment = {"PATH": os.environ["PATH"], "CHECKPOINT_DISABLE": "1"}

    def __enter__(self):
        try:
            self.launch()
            secret = {"BootstrapSecret": MANAGEMENT}
            self._until(lambda: ApiClient(self.api.address).put("/v1/acl/bootstrap", secret))
            self._until_ready()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        self.kill()
        end_processes_of(self.folder)
        for mount in self.folder.glob("data/alloc/*/*/*"):
            if mount.is_mount():
                subprocess.run([shutil.which("umount"), "-l", mount], check=False)
        remove_folder(self.folder)

    @property
    def log(self):
        return (self.folder / "agent.log").read_text()

    def launch(self):
        self.config_file.write_text(self._base + self.config)
        with (self.folder / "agent.log").open("ab") as log:
            self.process = subprocess.Popen(
                [*self._program, "agent", f"-config={self.config_file}"],
                stdout=log,
                stderr=log,
                cwd=self.folder,
                env=self._environment,
            )

    def kill(self):
        self.process.kill()
        self.process.wait()

    def restart(self):
        self.kill()
        self.launch()
        self._until_ready()

    def _until_ready(self):
        self._until(lambda: [node["Status"] for node in self.api.get("/v1/nodes")] == ["ready"])

    def _until(self, check):
        def is_done():
            assert self.process.poll() is None, self.log
            return check()

        until(is_done, seconds=90, what="the agent", every_s=0.2)

    def cli(self, *arguments, status=0, **environment):
        """Run nomadpy's command line, also against a real Nomad, and return all its output."""
        environment |= {"NOMAD_ADDR": self.address, "NOMAD_TOKEN": MANAGEMENT}
        done = subprocess.run(
            [*NOMADPY, *map(str, arguments)],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            cwd=self.folder,
            env=self._environment | environment,
        )
        assert done.returncode == status, done.stdout + done.stderr
        return done.stdout + done.stderr

    def run(self, spec):
        self.api.put("/v1/jobs", {"Job": spec}, namespace=spec["Namespace"])
        return self.task_of(spec["ID"], spec["Namespace"])

    def task_of(self, name, namespace="default"):
        path = f"/v1/job/{name}/allocations"
        allocs = until(lambda: self.api.get(path, namespace=namespace), seconds=60, what=path)
        return Task(self, allocs[0]["ID"])
