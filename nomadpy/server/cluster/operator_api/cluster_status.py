"""Operator.ClusterStatus and Operator.Finalize.

Any server reports the status from its own state and its peers' hellos, so it is available without a leader and while the
leader still runs an older version.
"""

from collections.abc import Iterable, Sequence

import msgspec

from nomadpy.models import calls
from nomadpy.models.base import ZERO_TIME
from nomadpy.models.cluster.cluster_status import (
    CA_EXPIRY_ATTRIBUTE,
    CERTIFICATE_EXPIRY_ATTRIBUTE,
    BackupStatus,
    CertificateExpiry,
    ClientStatus,
    ClusterStatus,
    FinalizeResponse,
    ServerStatus,
)
from nomadpy.models.envelope import Answer
from nomadpy.models.gotime import to_ns
from nomadpy.models.nodes.node import VERSION_ATTRIBUTE, Node
from nomadpy.raft.config import PeerSpec
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import operator
from nomadpy.server.cluster.peers.log_format import LogFormats
from nomadpy.server.cluster.peers.missing import missing_servers
from nomadpy.server.kernel.endpoint_base import Services, written
from nomadpy.server.kernel.members import Member
from nomadpy.state.tables import restore_mode


class ClusterStatuses:
    """RPC handlers."""

    def __init__(self, services: Services, formats: LogFormats) -> None:
        self._core = services.core
        self._members = services.members
        self._formats = formats
        services.router.register(operator.CLUSTER_STATUS, self.status)
        services.router.register(operator.FINALIZE, self.finalize)

    async def status(self, context: CallContext, _request: calls.Read) -> Answer:
        """Report the cluster as this server sees it."""
        snapshot, raft = self._core.snapshot(), self._core.raft
        metadata = snapshot.cluster_metadata()
        servers = [self._server(peer, votes) for peer, votes in raft.peers()]
        clients = None
        if context.principal.rights.allows("node:read"):
            clients = sorted(
                map(_client, snapshot.nodes()), key=lambda client: (client.name, client.id)
            )
        reports = self._core.extensions.backup_reports
        now_ns = self._core.clock.now_ns()
        status = ClusterStatus(
            cluster_id="" if metadata is None else metadata.cluster_id,
            leader="" if raft.leader is None else raft.leader.name,
            upgrade=self._formats.status(),
            servers=sorted(servers, key=lambda server: (server.name, server.id)),
            missing_servers=missing_servers(
                snapshot,
                self._members.all(),
                {server.id for server in servers},
                self._members.pruned.union(raft.removed),
            ),
            clients=clients,
            backups=[
                *(backup for report in reports for backup in report(snapshot, now_ns)),
                *configured_backups(self._members.all()),
            ],
            restore_notice=restore_mode.notice(snapshot),
        )
        return written(status)

    async def finalize(self, _: CallContext, _request: calls.Write) -> Answer:
        """Finalize a pending upgrade. Raises ConflictError if a server is not ready."""
        before, after = await self._formats.finalize()
        response = FinalizeResponse(previous_log_format=before, log_format=after)
        return written(response, self._core.snapshot().index)

    def _server(self, peer: PeerSpec, votes: bool) -> ServerStatus:
        member, leader = self._members.by_id(peer.id), self._core.raft.leader
        return ServerStatus(
            id=peer.id,
            name=peer.name,
            address=peer.address,
            status="failed" if member is None else member.status,
            leader=leader is not None and leader.id == peer.id,
            voter=votes,
            version="" if member is None else member.hello.build,
            max_log_format=0 if member is None else member.hello.formats[1],
            expiry=None if member is None else member.hello.expiry,
        )


def configured_backups(members: Sequence[Member]) -> list[BackupStatus]:
    """Return the destinations in the servers' `snapshot_agent` blocks."""
    configured = {
        member.hello.name: {backup.destination for backup in member.hello.backups}
        for member in members
        if member.status == "alive"
    }
    return [
        msgspec.structs.replace(
            backup,
            missing_on=sorted(
                n
                for n, destinations in configured.items()
                if backup.destination not in destinations
            ),
        )
        for backup in merge_backups(report for member in members for report in member.hello.backups)
    ]


def merge_backups(reports: Iterable[BackupStatus]) -> list[BackupStatus]:
    """Combine the servers' reports by destination. Each server knows only what it did as the leader."""
    by_destination: dict[str, list[BackupStatus]] = {}
    for report in reports:
        by_destination.setdefault(report.destination, []).append(report)
    merged = []
    for _destination, group in sorted(by_destination.items()):
        saved = max(group, key=lambda report: to_ns(report.last_success))
        failed = max(group, key=lambda report: to_ns(report.last_failure))
        merged.append(
            msgspec.structs.replace(
                saved,
                failing=failed.failing and to_ns(failed.last_failure) >= to_ns(saved.last_success),
                last_failure=failed.last_failure,
                last_failure_server=failed.last_failure_server,
                last_error=failed.last_error,
            )
        )
    return merged


def _client(node: Node) -> ClientStatus:
    attributes = node.attributes or {}
    expiry = None
    if certificate := attributes.get(CERTIFICATE_EXPIRY_ATTRIBUTE):
        ca = attributes.get(CA_EXPIRY_ATTRIBUTE, ZERO_TIME)
        expiry = CertificateExpiry(certificate=certificate, ca=ca)
    return ClientStatus(
        id=node.id,
        name=node.name,
        status=node.status,
        version=attributes.get(VERSION_ATTRIBUTE, ""),
        expiry=expiry,
    )
