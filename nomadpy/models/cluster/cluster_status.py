"""The cluster's lifecycle status: versions, upgrade finalization, certificate expiry, and backups."""

import msgspec

from nomadpy.models.base import ZERO_TIME, Time, Wire, always
from nomadpy.models.cluster.operator import MissingServer

CERTIFICATE_EXPIRY_ATTRIBUTE = "unique.nomadpy.certificate_expiry"
CA_EXPIRY_ATTRIBUTE = "unique.nomadpy.ca_expiry"


class CertificateExpiry(Wire, frozen=True, kw_only=True):
    """When an agent's certificate expires, and the longest-lived CA certificate that the agent trusts."""

    certificate: Time = ZERO_TIME
    ca: Time = msgspec.field(default=ZERO_TIME, name="CA")


class BackupStatus(Wire, frozen=True, kw_only=True):
    """The scheduled backups to one destination. Failing is true if the most recent attempt failed.

    MissingOn lists the live servers that lack this destination. No backups are saved while one of them leads.
    """

    destination: str = ""
    failing: bool = False
    last_success: Time = ZERO_TIME
    last_success_server: str = ""
    last_snapshot: str = ""
    last_failure: Time = ZERO_TIME
    last_failure_server: str = ""
    last_error: str = ""
    missing_on: list[str] = always(list)


class ServerStatus(Wire, frozen=True, kw_only=True):
    """One server. MaxLogFormat is the newest log format that it supports. Expiry is null if it reports none."""

    id: str = ""
    name: str = ""
    address: str = ""
    status: str = ""
    leader: bool = False
    voter: bool = False
    version: str = ""
    max_log_format: int = 0
    expiry: CertificateExpiry | None = None


class ClientStatus(Wire, frozen=True, kw_only=True):
    """One client. Expiry is null if it reports none."""

    id: str = ""
    name: str = ""
    status: str = ""
    version: str = ""
    expiry: CertificateExpiry | None = None


class UpgradeStatus(Wire, frozen=True, kw_only=True):
    """State is finalized, in-progress (the servers in WaitingFor need an upgrade), or pending (ready to finalize).

    AutoFinalizeAt is the zero time unless finalization is pending and scheduled.
    """

    state: str = "finalized"
    log_format: int = 0
    target_log_format: int = 0
    waiting_for: list[str] = always(list)
    auto_finalize_at: Time = ZERO_TIME


class ClusterStatus(Wire, frozen=True, kw_only=True):
    """The cluster as one server sees it. Clients is null unless the token has node:read."""

    cluster_id: str = ""
    leader: str = ""
    upgrade: UpgradeStatus = UpgradeStatus()
    servers: list[ServerStatus] = always(list)
    missing_servers: list[MissingServer] = always(list)
    clients: list[ClientStatus] | None = None
    backups: list[BackupStatus] = always(list)
    restore_notice: str = ""


class FinalizeResponse(Wire, frozen=True, kw_only=True):
    """The log format before and after the request. They are equal if there was nothing to finalize."""

    previous_log_format: int = 0
    log_format: int = 0
