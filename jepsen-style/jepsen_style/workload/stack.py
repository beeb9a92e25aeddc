"""Run the ledger against a stack that `nomadpy up` deploys: PostgreSQL on a host volume, and a website."""

import contextlib
import http.client
import itertools
from collections import Counter
from pathlib import Path
from typing import Any, ClassVar, NamedTuple

import msgspec

from jepsen_style.checkers.leaks import Remains, check_leaks
from jepsen_style.fixtures.backups import Backups
from jepsen_style.fixtures.bucket import Bucket
from jepsen_style.fixtures.managed_cluster import TIMEOUT_S, ManagedCa, ManagedCluster
from jepsen_style.fixtures.postgres import postgres_programs
from jepsen_style.workload.leaks import Leaks
from jepsen_style.workload.ledger import _START, PostgresLedger
from nomadpy.demo.client import until
from nomadpy.faults.checkers.ledger import check_ledger
from nomadpy.faults.checkers.result import Result
from nomadpy.faults.history import SCALES, Call, History
from nomadpy.faults.task_processes import live_tasks
from nomadpy.faults.workloads.base import CANARY, Outcome, Reads, Request
from nomadpy.faults.workloads.client import NodeClient, OutcomeUnknownError
from nomadpy.runtime.entropy import Entropy

STACK = VOLUME = "ledger"
_COUNTS = {"db": 1, "web": 2}
_VOLUME = f"""name      = "{VOLUME}"
plugin_id = "mkdir"
capability {{
  access_mode     = "single-node-single-writer"
  attachment_mode = "file-system"
}}
"""
_JOB = """variable "tag" {{}}
job "{job_id}" {{
  meta {{ tag = var.tag }}
  group "group" {{
    count = {count}
    update {{ min_healthy_time = "2s" }}
    migrate {{ min_healthy_time = "2s" }}
    restart {{ delay = "2s" }}
    {group}
    task "task" {{
      driver       = "raw_exec"
      kill_timeout = "20s"
      {task}
    }}
  }}
}}
"""
# A recovered database waits for this lease to expire, so it sets the length of each `replace`.
_DB_GROUP = f"""disconnect {{ stop_on_client_after = "45s" }}
    volume "data" {{
      type        = "host"
      source      = "{VOLUME}"
      access_mode = "single-node-single-writer"
    }}"""
_DB_TASK = """config {{
        command = "unshare"
        args    = ["--mount", "--ipc", "/bin/sh", "{script}", "--cluster_name=${{var.tag}}"]
      }}
      env {{
        STORAGE    = "storage"
        PROGRAMS   = "{programs}"
        KIT_SECRET = "{secret}"
      }}
      volume_mount {{
        volume      = "data"
        destination = "storage"
      }}"""
_WEB_GROUP = """meta { nomadpy_public_ports = "http" }
    network {
      mode = "bridge"
      port "http" { to = 80 }
    }
    service {
      name     = "web"
      provider = "nomad"
      port     = "http"
      check {
        type     = "http"
        path     = "/"
        interval = "3s"
        timeout  = "3s"
      }
    }"""
_WEB_TASK = """config {
        command = "busybox"
        args    = ["httpd", "-f", "-h", "local"]
      }
      template {
        data        = var.tag
        destination = "local/index.html"
      }"""


class AnnouncedLoss(NamedTuple):
    """The time that a recovery announced it would go back to, and the time that the host died, in Unix nanoseconds."""

    since_ns: int
    until_ns: int


def is_volume_metadata(path: Path) -> bool:
    """Whether a node still needs this file in its volumes directory, although it holds no data."""
    if path.parent.name == ".marks":
        return (path.parent.parent / path.name).is_dir()
    # The index outlives the replicas, so that the node still rejects a delayed transfer.
    # A crash can leave its temporary file, which a later write deletes.
    return path.match(".replicas/*index.json*")


class _VolumeLeaks(Leaks):
    """Also deletes the host volumes, and counts their directories."""

    drain_s: ClassVar[float] = 90.0

    def volume_directories(self) -> list[str]:
        return [
            str(path)
            for name in self.cluster.agent_names
            for pattern in ("host_volumes/[!.]*", "host_volumes/.*/*")
            for path in sorted(self.cluster.hosts[name].data.glob(pattern))
            if not is_volume_metadata(path)
        ]

    def track(self, allocs: list[dict[str, Any]]) -> None:
        """Remember allocations that may be garbage collected before the final check."""
        self._allocs.update(alloc["ID"] for alloc in allocs)

    def clean(self, client: NodeClient) -> int:
        jobs, volumes = super().clean(client), self.ask(client, "/v1/volumes", type="host").body
        for volume in volumes:
            client.send("DELETE", f"/v1/volume/host/{volume['ID']}")
        return jobs + len(volumes)

    def _remains(self, client: NodeClient) -> Remains:
        return msgspec.structs.replace(super()._remains(client), volumes=self.volume_directories())


class StackLedger(PostgresLedger):
    """Each release has a higher tag, which the database and the website report."""

    name: ClassVar[str] = "stack"
    about: ClassVar[str] = "write to a stack's database: one writer, no lost write, and no leak"
    needs: ClassVar[frozenset[str]] = PostgresLedger.needs | {ManagedCa.need, Backups.need}
    configuration: ClassVar[dict[str, str]] = {"server": 'server {\n  heartbeat_grace = "20s"\n}\n'}
    default_agents: ClassVar[int] = 3
    fault_scale: ClassVar[float] = 1.0
    observe_s: ClassVar[float] = 2.0

    def __init__(self, prefix: str, reads: Reads = "default") -> None:
        super().__init__(prefix, reads)
        self.tags = itertools.count(1)
        self.losses: list[AnnouncedLoss] = []
        self._turns = Counter[str]()
        self._leaks = _VolumeLeaks(prefix)
        self._is_measured = False

    @property
    def cluster(self) -> ManagedCluster:
        assert isinstance(self._cluster, ManagedCluster)
        return self._cluster

    def deploy(self, client: NodeClient) -> None:
        self._leaks.attach(self.cluster)
        directory = self.cluster.folder
        script = directory / "postgres.sh"
        db_task = _DB_TASK.format(script=script, programs=postgres_programs(), secret=CANARY)
        files = {script.name: _START, "volume.hcl": _VOLUME}
        for key, group, task in (("db", _DB_GROUP, db_task), ("web", _WEB_GROUP, _WEB_TASK)):
            files[f"{key}.nomad.hcl"] = _JOB.format(
                job_id=self.job_id(key), count=_COUNTS[key], group=group, task=task
            )
        for name, text in files.items():
            (directory / name).write_text(text, encoding="utf-8")
        self.cluster.cli(client.name, "volume", "create", "volume.hcl")
        self.up(client.name, next(self.tags))

    def set_up(self) -> None:
        super().set_up()
        if isinstance(bucket := self.cluster.fixtures.get(Bucket.need), Bucket):
            bucket.enable(self.cluster.names[0])

    def alternate(self, variant: str) -> bool:
        """Return True on the first call for a procedure's variant, and on every other call after that."""
        self._turns[variant] += 1
        return self._turns[variant] % 2 == 1

    def up(self, server: str, tag: int) -> None:
        """Deploy a release. Raises RuntimeError."""
        self.cluster.cli(server, "up", f"-name={STACK}", f"-var=tag={tag}")

    def volume(self) -> dict[str, Any]:
        """Return the servers' record of the database's volume."""
        (row,) = self.cluster.request("GET", "/v1/volumes", type="host")
        return dict(self.cluster.request("GET", f"/v1/volume/host/{row['ID']}"))

    def replication(self) -> dict[str, Any]:
        """Return the status of the volume's replica."""
        path = f"/v1/volume/host/{self.volume()['ID']}/replication"
        return dict(self.cluster.request("GET", path))

    def database_node(self) -> str:
        """Return the name of the node with the volume."""
        return str(self.cluster.request("GET", f"/v1/node/{self.volume()['NodeID']}")["Name"])

    def submitted_tags(self) -> dict[str, int]:
        """Return the tag of each job's latest version."""
        return {
            key: int(self.cluster.request("GET", f"/v1/job/{self.job_id(key)}")["Meta"]["tag"])
            for key in _COUNTS
        }

    def await_settled(self, *, deletes_copies: bool = False) -> None:
        """Wait until exactly the submitted jobs serve, and nothing is in progress. Raises RuntimeError.

        deletes_copies: delete the copies that nodes report as set aside, which otherwise count as leaks.
        """

        def is_settled() -> bool:
            for copy in self.cluster.request("GET", "/v1/volumes/copies") if deletes_copies else ():
                self.cluster.request("DELETE", f"/v1/volumes/copy/{copy['ID']}")
            return not self._problem()

        try:
            until(is_settled, seconds=TIMEOUT_S, what="the stack", every_s=2)
        except TimeoutError:
            if problem := self._problem():
                raise RuntimeError(f"after {TIMEOUT_S:g} s, {problem}") from None

    def _problem(self) -> str:
        volume = self.volume()
        if volume["State"] != "ready" or (volume.get("Operation") or {}).get("Step"):
            return f"the volume is {volume['State']}: {volume.get('Operation')}"
        expected, replica = [volume["HostPath"]], self.replication()
        if replica["State"] == "current":
            data = self.cluster.hosts[replica["NodeName"]].data
            expected.append(str(Path(data, "host_volumes/.replicas", volume["ID"])))
        elif replica["State"] != "off":
            return f"the replica is {replica['State']}: {replica['Problem']}"
        if set(directories := self._leaks.volume_directories()) != set(expected):
            return f"the volume is in {expected}, but the nodes have {directories}"
        for key in _COUNTS:
            health = self.cluster.request("GET", f"/v1/job/{self.job_id(key)}/health")
            if health["State"] != "healthy":
                return f"{key} is {health['State']}: {health.get('Reason')}"
        self._leaks.track(self.cluster.request("GET", "/v1/allocations", task_states="false"))
        return self._serving_problem()

    def _serving_problem(self) -> str:
        expected = {key: [str(tag)] * _COUNTS[key] for key, tag in self.submitted_tags().items()}
        try:
            pages = [_page(row) for row in self.cluster.request("GET", "/v1/service/web")]
            served = {"db": [self._run_sql("SHOW cluster_name")], "web": pages}
        except (OSError, http.client.HTTPException, OutcomeUnknownError) as error:
            return f"a healthy job does not respond: {error}"
        if served != expected:
            return f"the jobs serve {served} instead of {expected}"
        tasks = live_tasks(self.job_id("web"))
        return "" if len(tasks) == _COUNTS["web"] else f"the website runs {tasks}"

    def request(self, worker: int, source: Entropy) -> Request:
        is_first, self._is_measured = not self._is_measured, True
        return Request(f="measure") if is_first else super().request(worker, source)

    def perform(self, client: NodeClient, request: Request) -> Outcome:
        if request.f in ("measure", "drain"):
            return self._leaks.perform(client, request)
        if request.f == "losses":
            return Outcome(type="ok", value=[list(loss) for loss in self.losses])
        return super().perform(client, request)

    def finals(self) -> list[Request]:
        # The leak check deletes the database, so the ledger is read only once.
        cleanup = self._leaks.finals()
        losses = [Request(f="losses")] if self.losses else []
        return [*losses, *super().finals(), *cleanup] if cleanup else []

    def check(self, history: History) -> list[Result]:
        return [*super().check(history), check_leaks(history, deployed=len(_COUNTS))]

    def _check_stored(self, history: History, stored: list[int]) -> Result:
        """A write may be missing only if it overlaps the time that a recovery announced as lost."""
        clocks = [op.value - op.time for op in history.events(SCALES) if op.f == "clock"]
        windows = [
            (since_ns - clocks[0], until_ns - clocks[0])
            for call in history.calls("losses")
            for since_ns, until_ns in call.done.value or ()
        ]
        present, writes = set(stored), history.calls("write")

        def is_excused(call: Call) -> bool:
            is_lost = call.outcome == "ok" and call.invoke.value not in present
            return is_lost and any(
                since_ns <= call.end_ns and call.start_ns <= until_ns
                for since_ns, until_ns in windows
            )

        required = [call for call in writes if not is_excused(call)]
        result = check_ledger(required, stored)
        if not (excused := len(writes) - len(required)):
            return result
        return msgspec.structs.replace(
            result,
            summary=f"{result.summary}, not counting {excused} that `cluster replace` announced as lost",
            facts={**result.facts, "announced_lost": excused},
        )


def _page(instance: dict[str, Any]) -> str:
    connection = http.client.HTTPConnection(instance["Address"], instance["Port"], timeout=5)
    with contextlib.closing(connection):
        connection.request("GET", "/")
        return connection.getresponse().read().decode()
