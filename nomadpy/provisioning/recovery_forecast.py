"""Predict which copy each lost volume will be recovered from. It works without a leader, so a plan can show it."""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import ApiError
from nomadpy.api_client.views import view, views
from nomadpy.models.gotime import from_ns
from nomadpy.models.jobs.job import Job, JobListStub
from nomadpy.models.jobs.stack_meta import STACK_KEY
from nomadpy.models.nodes.copy_times import time_gap
from nomadpy.models.nodes.host_volume import HostVolume, HostVolumeStub, host_requests
from nomadpy.models.nodes.volume_replica import ReplicationStatus

_STALE = {"stale": "true"}


class Forecast(NamedTuple):
    """A volume after the recovery. source: "replica", "backup", "live" if it is not lost, or "" if it has no known copy."""

    volume: HostVolumeStub
    stack: str
    source: str
    time_ns: int

    @property
    def title(self) -> str:
        """The volume's namespace and name."""
        return f"{self.volume.namespace}/{self.volume.name}"

    def describe(self) -> str:
        """Return the plan's step for a lost volume."""
        moment = from_ns(self.time_ns)[:19].replace("T", " ")
        copy = f"{self.source} of {moment} UTC" if self.source else "newest copy, if it has one"
        return f"Recover the volume {self.title} from its {copy}. Later writes are lost"


def forecast(client: Client, lost_node_ids: Collection[str], now_ns: int) -> list[Forecast]:
    """Return the lost volumes, and the other volumes in their namespaces. Raises CliError."""
    listed = client.get("/v1/volumes", {"type": "host", "namespace": "*", **_STALE})
    volumes = views(HostVolumeStub, listed)
    try:
        return _with_copies(client, volumes, lost_node_ids, now_ns)
    except ApiError as error:
        # The recovery is urgent, and it shows each copy again before it uses it.
        client.warn(f"Warning: the plan cannot show the times of the volumes' copies. {error}")
        return [Forecast(row, "", "", 0) for row in volumes if row.node_id in lost_node_ids]


def _with_copies(
    client: Client, volumes: Sequence[HostVolumeStub], lost_node_ids: Collection[str], now_ns: int
) -> list[Forecast]:
    namespaces = sorted({row.namespace for row in volumes if row.node_id in lost_node_ids})
    stacks = {namespace: _stacks_by_volume(client, namespace) for namespace in namespaces}
    forecasts = []
    for volume in volumes:
        if volume.namespace not in stacks:
            continue
        stack = stacks[volume.namespace].get(volume.name.partition("[")[0], "")
        if volume.node_id in lost_node_ids:
            forecasts.append(Forecast(volume, stack, *_newest_copy(client, volume, lost_node_ids)))
        else:
            forecasts.append(Forecast(volume, stack, "live", now_ns))
    return forecasts


def gap_warnings(forecasts: Sequence[Forecast]) -> list[str]:
    """Return a warning for each stack whose volumes would be from different times. Pure."""
    times: dict[tuple[str, str], dict[str, int]] = {}
    for row in forecasts:
        if row.stack:
            times.setdefault((row.volume.namespace, row.stack), {})[row.volume.name] = row.time_ns
    return [
        f'Warning: in the stack "{stack}", {gap}. To return all of its volumes to one time afterward, '
        "use `nomadpy backup restore`"
        for (_, stack), by_volume in sorted(times.items())
        if (gap := time_gap(by_volume))
    ]


def _newest_copy(
    client: Client, volume: HostVolumeStub, lost_node_ids: Collection[str]
) -> tuple[str, int]:
    path, query = f"/v1/volume/host/{volume.id}", {"namespace": volume.namespace, **_STALE}
    backup_ns = view(HostVolume, client.get(path, query)).last_backup_time
    replica = view(ReplicationStatus, client.get(f"{path}/replication", query))
    # Without a leader, no lost node has been marked as down yet.
    if replica.time and replica.time >= backup_ns and replica.node_id not in lost_node_ids:
        return "replica", replica.time
    return "backup" if backup_ns else "", backup_ns


def _stacks_by_volume(client: Client, namespace: str) -> dict[str, str]:
    query = {"namespace": namespace, **_STALE}
    stacks: dict[str, str] = {}
    for stub in views(JobListStub, client.get("/v1/jobs", {**query, "meta": "true"})):
        if stub.parent_id or not (stack := (stub.meta or {}).get(STACK_KEY)):
            continue
        job = view(Job, client.get(f"/v1/job/{escaped(stub.id)}", query))
        for group in job.task_groups or ():
            stacks |= {row.source: stack for row in host_requests(group) if not row.read_only}
    return stacks
