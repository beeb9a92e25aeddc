"""A workload that moves a writer and its single-writer CSI volume between nodes."""

import contextlib
import itertools
import json
import sys
from pathlib import Path
from typing import Any, ClassVar

from jepsen_style.workload.on_agents import QUICK_NODES, RESTART_SOON, OnAgents
from nomadpy.demo.client import until
from nomadpy.faults.checkers.result import Result, refuted
from nomadpy.faults.history import History
from nomadpy.faults.workloads.base import CANARY, Outcome, Reads, Request
from nomadpy.faults.workloads.client import NodeClient
from nomadpy.runtime.entropy import Entropy

PLUGIN = Path(__file__).resolve().parents[3] / "docs/plugins/directory_csi.py"
START_S = 120.0
_WRITER = {"AccessMode": "single-node-writer", "AttachmentMode": "file-system"}
_SCRIPT = 'while :; do echo "$NODE $NOMAD_ALLOC_ID" >> data/log; sleep 0.1; done'


class CSI(OnAgents):
    """The storage accepts any number of attachments, and a task on a partitioned node keeps writing."""

    name: ClassVar[str] = "csi"
    about: ClassVar[str] = "move a writer on a CSI volume: one writer, and a reason for every wait"
    configuration: ClassVar[dict[str, str]] = {"server": QUICK_NODES}
    pace_s: ClassVar[float] = 0.5

    def __init__(self, prefix: str, reads: Reads = "default") -> None:
        super().__init__(prefix, reads)
        self._version = 0

    def set_up(self) -> None:
        with contextlib.closing(self.cluster.client(self.cluster.names[0], 30.0)) as client:
            self.register(client, self._plugin_job())
            until(
                lambda: self._plugins_are_healthy(client), seconds=START_S, what="the CSI plugins"
            )
            volume = {
                "ID": self.job_id("data"),
                "PluginID": self.prefix,
                "RequestedCapabilities": [_WRITER],
                "Parameters": {"multi_attach": "true"},
                "Secrets": {"token": CANARY},
            }
            client.send("PUT", f"{self._volume_path}/create", {"Volumes": [volume]})
            self.register(client, self._writer_job(0))
            until(lambda: self._read_storage()["writers"], seconds=START_S, what="the first write")

    def request(self, worker: int, source: Entropy) -> Request:  # noqa: ARG002
        roll = source.uniform(0, 1)
        # Most updates change nothing, so that the writer stays long enough to be partitioned.
        self._version += roll < 0.004
        return Request(f="update", value=self._version) if roll < 0.4 else Request(f="read")

    def perform(self, client: NodeClient, request: Request) -> Outcome:
        if request.f == "update":
            return self.register(client, self._writer_job(request.value))
        volume = self.ask(client, self._volume_path)
        attachments = volume.body["Attachments"] if volume.status == 200 else []
        waits = [[attachment["State"], attachment["WaitingFor"]] for attachment in attachments]
        return Outcome(type="ok", value={"attachments": waits, **self._read_storage()})

    def finals(self) -> list[Request]:
        return [Request(f="read")]

    def check(self, history: History) -> list[Result]:
        return [check_csi(history)]

    def clean(self, client: NodeClient) -> int:
        """The plugin must outlive the writer, to unmount its volume."""
        volume = self.ask(client, self._volume_path)
        if volume.status == 200:
            self.purge(client, "writer")
            client.send("DELETE", self._volume_path)
            return 1
        return super().clean(client)

    @property
    def _volume_path(self) -> str:
        return f"/v1/volume/csi/{self.job_id('data')}"

    @property
    def _storage(self) -> Path:
        return self.cluster.folder / "csi-storage"

    def _plugins_are_healthy(self, client: NodeClient) -> bool:
        plugin = self.ask(client, f"/v1/plugin/csi/{self.prefix}")
        return plugin.status == 200 and plugin.body["NodesHealthy"] == len(self.cluster.agent_names)

    def _plugin_job(self) -> dict[str, Any]:
        job = self.job(
            "plugin",
            kind="system",
            command=[sys.executable, str(PLUGIN), str(self._storage), "${node.unique.name}"],
            cpu=500,
            memory_mb=200,
            RestartPolicy=RESTART_SOON,
        )
        block = {"ID": self.prefix, "Type": "monolith", "HealthTimeout": round(START_S * 1e9)}
        job["TaskGroups"][0]["Tasks"][0]["CSIPluginConfig"] = block
        return job

    def _writer_job(self, version: int) -> dict[str, Any]:
        job = self.job(
            "writer",
            command=["/bin/sh", "-c", _SCRIPT],
            env={"VERSION": str(version), "NODE": "${node.unique.name}"},
            Volumes={"data": {"Type": "csi", "Source": self.job_id("data"), **_WRITER}},
            RestartPolicy=RESTART_SOON,
        )
        mount = {"Volume": "data", "Destination": "data"}
        job["TaskGroups"][0]["Tasks"][0]["VolumeMounts"] = [mount]
        return job

    def _read_storage(self) -> dict[str, list[str]]:
        """Return the nodes that the storage is attached to, and the sequence of writers."""
        try:
            volumes = json.loads((self._storage / "state.json").read_text())["volumes"]
            ((volume_id, volume),) = volumes.items()
            lines = (self._storage / volume_id / "log").read_text().split("\n")[:-1]
        except OSError, ValueError:
            return {"attached": [], "writers": []}
        writers = [line for line, _ in itertools.groupby(lines)]
        return {"attached": volume["attached"], "writers": writers[-50:]}


def check_csi(history: History) -> Result:
    """Check that the volume never had two attachments or alternating writers, and that every wait had a reason."""
    writers: dict[str, None] = {}
    for call in history.calls("read"):
        if call.outcome != "ok":
            continue
        seen = call.done.value
        if len(seen["attached"]) > 1:
            return refuted("csi", "", (f"attached to {seen['attached']}", [call]))
        if len(set(seen["writers"])) < len(seen["writers"]):
            return refuted("csi", "", ("two allocations wrote at the same time", [call]))
        if any(state != "attached" and not reason for state, reason in seen["attachments"]):
            return refuted("csi", "", ("a claim waited without a reason", [call]))
        writers |= dict.fromkeys(seen["writers"])
    nodes = len({writer.split()[0] for writer in writers})
    return Result(
        checker="csi",
        valid=True if len(writers) > 1 else None,
        summary=f"{len(writers)} allocations on {nodes} nodes wrote, one at a time",
        facts={"writers": len(writers), "nodes": nodes},
    )
