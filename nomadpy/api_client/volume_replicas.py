"""Read and change how host volumes are replicated. Requests raise CliError."""

from http import HTTPStatus

import msgspec

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.monitoring.polling import poll
from nomadpy.api_client.monitoring.retrying_reads import RetryingReader
from nomadpy.api_client.routes.volumes import list_volumes
from nomadpy.api_client.views import view
from nomadpy.models.nodes.host_volume import HostVolume, HostVolumeStub
from nomadpy.models.nodes.volume_replica import ReplicationPolicy, ReplicationStatus
from nomadpy.runtime.units import duration_in_words

Volume = HostVolume | HostVolumeStub
_POLL_S = 1.0


def replication_status(
    client: Client, volume: Volume, *, generations: bool = False
) -> ReplicationStatus:
    """Return a volume's status. On a cluster that predates replicas, replication is off."""
    query = {"namespace": volume.namespace, "generations": generations or None}
    try:
        return view(
            ReplicationStatus, client.get(_route(volume), query, doing="querying the replica")
        )
    except ApiError as error:
        if error.code != HTTPStatus.NOT_FOUND and not error.has_code("unsupported"):
            raise
        return ReplicationStatus(state="off")


def set_replication(client: Client, volume: Volume, policy: ReplicationPolicy) -> ReplicationStatus:
    """Store a policy, which also starts a copy if it is enabled."""
    body, query = msgspec.to_builtins(policy), {"namespace": volume.namespace}
    return view(
        ReplicationStatus, client.put(_route(volume), body, query, doing="configuring replication")
    )


def wait_for_copy(client: Client, volume: Volume, before: ReplicationStatus) -> ReplicationStatus:
    """Wait until a copy has succeeded since a status. Raises CliError once the servers cannot make one."""
    for _ in poll(every_s=_POLL_S):
        if (status := _steady_status(client, volume)).time > before.time:
            break
        if status.state == "off":
            raise CliError(f'Replication of volume "{volume.name}" has been turned off.')
        if status.is_stalled:
            raise CliError(
                f'Volume "{volume.name}" has not been copied. {status.problem}. {status.remedy} '
                "The servers keep trying."
            )
    return status


def wait_for_replicas_to_leave(client: Client, node_id: str) -> None:
    """Wait until other nodes have taken over a drained node's replicas, and warn about those that none can."""
    for volume in list_volumes(client, "*"):
        while (status := _steady_status(client, volume)).node_id == node_id:
            if volume.state == "unavailable" and status.is_stalled:
                raise CliError(
                    f'Node {status.node_name} has the only available copy of volume "{volume.name}". '
                    "Recover that volume with `nomadpy volume recover`, or delete it."
                )
            if status.next_node_name in ("", status.node_name):
                client.warn(
                    f'Warning: no other node can store the replica of volume "{volume.name}".'
                )
                break
            client.report(f'Copying volume "{volume.name}" to {status.next_node_name}')
            wait_for_copy(client, volume, status)


def describe_policy(policy: ReplicationPolicy) -> str:
    """Complete the sentence "The volume is ..."."""
    if not policy.enabled:
        return "not replicated"
    text = f"copied every {duration_in_words(policy.interval)}"
    if policy.failover_max_age:
        text += (
            f", and fails over to a replica up to {duration_in_words(policy.failover_max_age)} old"
        )
    return text


def _steady_status(client: Client, volume: Volume) -> ReplicationStatus:
    """A copy continues through elections and agent restarts, so the wait for it does too."""
    return RetryingReader(client, client.warn).retry(lambda: replication_status(client, volume))


def _route(volume: Volume) -> str:
    return f"/v1/volume/host/{volume.id}/replication"
