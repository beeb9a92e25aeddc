"""Register, update, scale and stop jobs of every type at a low rate for a long time."""

import contextlib
import io
import sys
import threading
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, ClassVar

import msgspec
import psutil

from jepsen_style.checkers.convergence import (
    ClusterState,
    JobState,
    check_convergence,
    differences,
)
from jepsen_style.checkers.growth import check_rows, check_trend, rows_left
from jepsen_style.checkers.job_writes import KEPT_S, check_job_writes
from jepsen_style.fixtures.network import Hosts
from jepsen_style.footprint import footprint
from jepsen_style.workload import soak_site
from jepsen_style.workload.leaks import BRIDGE, SHORT, Leaks
from jepsen_style.workload.on_agents import PROXY_PORTS, QUICK_NODES
from nomadpy.backups.encryption import BackupKeys, new_key, recipient_of
from nomadpy.faults.checkers.result import Result
from nomadpy.faults.history import History
from nomadpy.faults.task_processes import live_tasks
from nomadpy.faults.workloads.base import Outcome, Reads, Request
from nomadpy.faults.workloads.client import Answer, NodeClient, NotDoneError, OutcomeUnknownError
from nomadpy.feature_state.registry import SCHEMA
from nomadpy.models.statuses import DEPLOYMENT_ACTIVE
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.units import SECOND
from nomadpy.state.persistence import archive

REST_S = 4.0
SAMPLE_S = 5.0
SETTLE_S = 180.0
COLLECT_S = 30.0
CHANGES = {
    "rolling": {"run": 8, "scale": 8, "stop": 2, "purge": 1},
    "batch": {"run": 3, "scale": 1, "stop": 1, "purge": 2},
    "system": {"run": 6, "stop": 2, "purge": 1},
    "sysbatch": {"run": 3, "stop": 1, "purge": 2},
    "periodic": {"run": 8, "stop": 1, "purge": 1},
    "parameterized": {"dispatch": 12, "run": 2, "stop": 1, "purge": 1},
    # Never purged, so that one job is as old as the run.
    "canary": {"run": 4, "scale": 8, "stop": 1, "publish": 8, "visit": 8},
    "bridge": {"run": 2, "scale": 6, "stop": 2, "purge": 1, "visit": 4},
}
"""The kinds of job, each with the weights of its changes."""
SITES = ("canary", "bridge")
"""The kinds that serve the website of soak_site.py."""

# Buffers and thresholds are small, so that a daemon reaches its steady size within minutes.
_SERVER = f"""server {{
  job_gc_interval         = "20s"
  job_gc_threshold        = "{KEPT_S}s"
  eval_gc_threshold       = "30s"
  batch_eval_gc_threshold = "30s"
  deployment_gc_threshold = "30s"
  state_check_interval    = "30s"
  event_buffer_size       = 100
}}
"""
_CLIENT = """client {
  gc_interval   = "20s"
  gc_max_allocs = 25
  task_logs {
    retention {
      max_size = "1MiB"
    }
  }
}
usage_history {
  max_size = "4MiB"
}
"""
_UPDATE = {"MaxParallel": 1, "MinHealthyTime": SECOND, "HealthCheck": "task_states"}


class _Owned(msgspec.Struct):
    """A worker's job. was_read: it has been read since its last change. runs: that read found it active."""

    kind: str
    key: str
    was_read: bool = True
    runs: bool = False
    purged: bool = False


class Soak(Leaks):
    """The first worker takes samples. Each of the others alternates between changing and reading its own job."""

    name: ClassVar[str] = "soak"
    about: ClassVar[str] = "run every job type for a long time: no lost writes, leaks or growth"
    needs: ClassVar[frozenset[str]] = Leaks.needs | {"snapshots", Hosts.need}
    configuration: ClassVar[Mapping[str, str]] = {
        "server": QUICK_NODES + _SERVER + soak_site.SERVER_CONFIG,
        "client": _CLIENT + soak_site.CLIENT_CONFIG,
    }
    spared: ClassVar[tuple[str, ...]] = ("server-1", "agent-1")
    observe_s: ClassVar[float] = 1.0
    drain_s: ClassVar[float] = 120.0

    def __init__(self, prefix: str, reads: Reads = "default") -> None:
        super().__init__(prefix, reads)
        self._owned: dict[int, _Owned] = {}
        self._measured = False
        self._has_sites = False

    def set_up(self) -> None:
        missing = soak_site.missing_programs() + (
            ["the CNI plugins"] if not self._has_networks() else []
        )
        self._has_sites = not missing
        if missing:
            sys.stderr.write(f"The soak runs without its website. Install {', '.join(missing)}.\n")
        with contextlib.closing(self.cluster.client(self.cluster.names[0], 30.0)) as client:
            soak_site.publish(client, 0)

    def rest_s(self, worker: int) -> float:
        if worker == 0:
            return SAMPLE_S if self._measured else 0.1
        # Stagger the clients' starts.
        return REST_S if worker in self._owned else float(worker)

    def request(self, worker: int, source: Entropy) -> Request:
        if worker == 0:
            return Request(f="sample" if self._measured else "measure")
        owned = self._owned.get(worker)
        if owned is not None and not owned.was_read:
            return Request(f="read", key=owned.key)
        self._made += 1
        if owned is None or owned.purged:
            kind = list(CHANGES)[(worker - 1) % len(CHANGES)]
            owned = self._owned[worker] = _Owned(kind, f"{kind}-{self._made}")
        changes = [f for f, weight in CHANGES[owned.kind].items() for _ in range(weight)]
        f = source.choice(changes) if owned.runs else "run"
        count = source.choice((1, 2, 3)) if "scale" in changes else 1
        values = {
            "run": {"kind": owned.kind, "mark": self._made, "count": count, "owner": worker},
            "scale": {"count": count},
            "publish": self._made,
        }
        return Request(f=f, key=owned.key, value=values.get(f))

    def learn(self, worker: int, request: Request, outcome: Outcome) -> None:
        is_ok = outcome.type == "ok"
        if worker == 0:
            self._measured |= is_ok
            return
        owned = self._owned[worker]
        owned.was_read = is_ok and request.f == "read"
        owned.purged |= is_ok and request.f == "purge"
        if owned.was_read:
            owned.runs = outcome.value is not None and not outcome.value["stop"]

    def perform(self, client: NodeClient, request: Request) -> Outcome:
        reads: dict[str, Callable[[], object]] = {
            "read": lambda: self._read_job(client, request.key),
            "sample": self._sample,
            "settle": lambda: self._poll(lambda: self._state(client), differences, SETTLE_S),
            "rows": lambda: self._poll(lambda: self._rows(client), rows_left, COLLECT_S),
        }
        if request.f in reads:
            return Outcome(type="ok", value=msgspec.to_builtins(reads[request.f]()))
        path = f"/v1/job/{self.job_id(request.key)}"
        match request.f:
            case "run":
                return self.register(client, self.job_of(request.key, **request.value))
            case "scale":
                body = {"Count": request.value["count"], "Target": {"Group": "group"}}
                return _outcome(client.send("PUT", f"{path}/scale", body))
            case "stop":
                return _outcome(client.send("DELETE", path))
            case "dispatch":
                return _outcome(client.send("PUT", f"{path}/dispatch", {"Payload": "c29haw=="}))
            case "publish":
                soak_site.publish(client, request.value)
                return Outcome(type="ok")
            case "visit":
                job_id = self.job_id(request.key)
                soak_site.inspect(client, job_id)
                pages = [soak_site.visit(ingress, job_id) for ingress in self._ingresses().values()]
                return Outcome(type="ok", value=pages)
        return super().perform(client, request)

    def clean(self, client: NodeClient) -> int:
        soak_site.unpublish(client)
        return super().clean(client)

    def finals(self) -> list[Request]:
        drain = super().finals()
        reads = [Request(f="read", key=owned.key) for owned in self._owned.values()]
        return [*reads, Request(f="settle"), *drain, Request(f="rows")] if drain else []

    def check(self, history: History) -> list[Result]:
        return [
            check_job_writes(history),
            check_convergence(history),
            *super().check(history),
            check_rows(history),
            check_trend(history, self.spared),
        ]

    # -- jobs ---------------------------------------------------------------------------------------------------

    def job_of(self, key: str, *, kind: str, mark: int, count: int, owner: int) -> dict[str, Any]:
        """Build a job of one of the kinds in CHANGES. A new mark replaces its tasks."""
        batch = {"kind": "batch", "command": SHORT}
        arguments: dict[str, dict[str, Any]] = {
            "rolling": {"Update": _UPDATE, "proxy_port": PROXY_PORTS + owner},
            "canary": {"Update": {**_UPDATE, "Canary": 1, "AutoPromote": True}},
            "bridge": {"Update": _UPDATE, "Networks": BRIDGE if self._has_networks() else None},
            "system": {"kind": "system", "Update": _UPDATE},
            "sysbatch": {"kind": "sysbatch", "command": SHORT},
        }
        is_site = self._has_sites and kind in SITES
        if is_site:
            arguments[kind] |= {"Networks": BRIDGE, "command": soak_site.COMMAND}
        job = self.job(key, count=count, env={"MARK": str(mark)}, **arguments.get(kind, batch))
        job["TaskGroups"][0]["EphemeralDisk"] = {"SizeMB": 110}
        if is_site:
            soak_site.make_site(job)
        if kind == "periodic":
            job["Periodic"] = {"Spec": "*/20 * * * * * *"}
        if kind == "parameterized":
            job["ParameterizedJob"] = {"Payload": "required"}
        return job

    def _read_job(self, client: NodeClient, key: str) -> dict[str, Any] | None:
        job_id = self.job_id(key)
        children = [row["ID"] for row in self.ask(client, "/v1/jobs", prefix=f"{job_id}/").body]
        # The leak check needs the IDs, and servers garbage collect them long before the run ends.
        for target_id in (job_id, *children[-2:]):
            allocs = self.ask(client, f"/v1/job/{target_id}/allocations").body
            self._allocs.update([row["ID"] for row in allocs])
        response = self.ask(client, f"/v1/job/{job_id}")
        if response.status == 404:
            return None
        group = response.body["TaskGroups"][0]
        return {
            "mark": int(group["Tasks"][0]["Env"]["MARK"]),
            "count": group["Count"],
            "stop": response.body["Stop"],
            "children": children,
        }

    # -- the whole cluster --------------------------------------------------------------------------------------

    def _sample(self) -> dict[str, dict[str, float]]:
        samples = {}
        for host in (self.cluster.hosts[name] for name in self.spared):
            with contextlib.suppress(psutil.Error):
                if host.alive:
                    samples[host.name] = footprint(host.pid, host.data)
        return samples

    def _poll[T](
        self, observe: Callable[[], T], faults: Callable[[T], list[str]], limit_s: float
    ) -> T:
        """Poll until a result has no problems or the timeout expires, and return the last one."""
        clock, pause = SystemClock(), threading.Event()
        deadline = clock.monotonic() + self.patience(limit_s)
        while clock.monotonic() < deadline:
            with contextlib.suppress(NotDoneError, OutcomeUnknownError):
                if not faults(result := observe()):
                    return result
            pause.wait(2.0)
        return observe()

    def _state(self, client: NodeClient) -> ClusterState:
        rows = self.ask(client, "/v1/jobs").body
        jobs = [self.ask(client, f"/v1/job/{row['ID']}") for row in rows]
        allocs = self.allocs(client, task_states="false")
        unfinished = [
            f"{kind} {row['ID']} of {row['JobID']} is {row[field]}"
            for kind, field, statuses in (
                ("evaluation", "Status", ("pending", "blocked")),
                ("deployment", "Status", DEPLOYMENT_ACTIVE),
                ("allocation", "ClientStatus", ("pending", "unknown")),
            )
            for row in self.ask(client, f"/v1/{kind}s").body
            if row[field] in statuses
        ]
        for job in jobs:
            if job.status == 200 and job.body.get("NetworkPolicy") and not job.body["Stop"]:
                unfinished += soak_site.stale_pages(client, job.body, self._ingresses())
        return ClusterState(
            agents=len(self.cluster.agent_names),
            jobs=[_job_state(job.body, allocs) for job in jobs if job.status == 200],
            tasks=[task.alloc for task in live_tasks(self.prefix)],
            unfinished=unfinished,
        )

    def _ingresses(self) -> dict[str, str]:
        """Return the client nodes' addresses by name."""
        return {name: self.cluster.hosts[name].address for name in self.cluster.agent_names}

    def _rows(self, client: NodeClient) -> dict[str, int]:
        """Garbage collect, then count the rows in a snapshot, which includes tables that the API does not list."""
        self.clean(client)
        client.send("PUT", "/v1/system/gc")
        key = new_key()
        saved = client.send(
            "GET", "/v1/operator/snapshot", query={"recipient": recipient_of(key)}
        ).raw
        plain = io.BytesIO()
        BackupKeys(Path("the soak test"), key).decrypt(io.BytesIO(saved), plain)
        contents = archive.read(io.BytesIO(plain.getvalue()), SCHEMA)
        contents.state.close()
        return contents.counts


def _outcome(response: Answer) -> Outcome:
    if response.status == 200:
        return Outcome(
            type="ok", value=response.body.get("DispatchedJobID"), version=response.index
        )
    # A version marks the rejection as a conflict: a job cannot be scaled during a deployment.
    version = 0 if "active deployment" in str(response.body) else None
    return Outcome(type="fail", version=version, error=f"{response.status} {response.body}")


def _job_state(job: dict[str, Any], allocs: list[dict[str, Any]]) -> JobState:
    job_allocs = [row for row in allocs if row["JobID"] == job["ID"]]
    is_parent = (job["Periodic"] or job["ParameterizedJob"]) and not job["ParentID"]
    return JobState(
        id=job["ID"],
        kind="stopped" if job["Stop"] else "parent" if is_parent else job["Type"],
        count=job["TaskGroups"][0]["Count"],
        version=job["Version"],
        running={
            row["ID"]: row["JobVersion"] for row in job_allocs if row["ClientStatus"] == "running"
        },
        completed=sum(row["ClientStatus"] == "complete" for row in job_allocs),
    )
