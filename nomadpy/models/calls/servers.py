"""Calls between the servers of one region."""

from nomadpy.models.calls.base import Call
from nomadpy.models.calls.from_agents import (
    ServerAddress,
)
from nomadpy.models.cluster.cluster_status import BackupStatus, CertificateExpiry
from nomadpy.models.cluster.hosts import LeaderGap
from nomadpy.models.envelope import WriteOptions


class StateSums(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Checksums of a server's tables at `index`. Checksums with different row schemas (`shape`) are not comparable."""

    index: int
    shape: str
    sums: dict[str, str]


class ServerHello(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A server's announcement, sent during bootstrap and then every second as a heartbeat.

    - id: its Raft ID, which is stable across restarts.
    - http, rpc: its advertised host:port addresses.
    - expect: its bootstrap_expect.
    - initialized, configuration: whether it has Raft state, and the peers that it started with.
    - known: the IDs of all servers that it knows, including itself.
    - leaving: it is shutting down.
    - formats, build: the log formats that it reads, and its version. The first release sends neither.
    - checked: its latest state checksums (server/cluster/peers/state_check.py).
    - access_control: whether ACLs are enabled.
    - upgraded_since_ns: see server/cluster/peers/upgrade_timer.py.
    - expiry, backups: for `cluster status`.
    - has_acme_block: whether its files override the cluster-wide ACME settings.
    - leader_gap: see server/alerts/outages.py.
    - auto_advertise: whether Consul's catalog lists it as the service `nomad`.
    - machine: see models/cluster/machines.py.
    - durable: a Raft term and index that it has synced; see raft/disk_rollback.py.
    - failing_dependencies: its client's node attribute, which cannot reach the log while this server's disk is stuck.
    """

    id: str
    name: str
    region: str
    datacenter: str
    rpc: str
    http: str
    version: str
    expect: int = 0
    initialized: bool = False
    leader_id: str = ""
    raft_index: int = 0
    raft_term: int = 0
    known: list[str] = []
    configuration: list[ServerAddress] = []
    leaving: bool = False
    formats: tuple[int, int] = (1, 1)
    build: str = "0.1.0"
    checked: StateSums | None = None
    access_control: bool = False
    upgraded_since_ns: int = 0
    expiry: CertificateExpiry | None = None
    backups: list[BackupStatus] = []
    has_acme_block: bool = False
    auto_advertise: bool = True
    leader_gap: LeaderGap | None = None
    machine: str = ""
    durable: tuple[int, int] = (0, 0)
    failing_dependencies: str = ""


class RestoreStep(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Server.RestoreStep: one step of a snapshot restore, sent to the leader by the server that received the snapshot.

    If `reach` > 0, it only extends the log toward that index, and the reply reports the progress. Otherwise, `number` < `parts`
    stages `data` as that chunk, and `number` == `parts` replaces the state with the chunks, whose digest must be `sha256`.
    """

    restore_id: str = ""
    number: int = 0
    parts: int = 0
    data: bytes = b""
    sha256: str = ""
    reach: int = 0
    options: WriteOptions = WriteOptions()


class ServerHelloReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    """The responder's own announcement and those that it knows.

    `removed` means that the caller is no longer a member. `too_old` says why the caller must be upgraded first, or is "".
    """

    me: ServerHello
    members: list[ServerHello] = []
    removed: bool = False
    too_old: str = ""


class NodeSilenceRequest(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Server.NodeSilence: the nodes that the leader has not heard from."""

    node_ids: list[str] = []


class NodeSilence(Call, frozen=True, kw_only=True, omit_defaults=True):
    """The consecutive missed probes of the nodes that are connected to a server."""

    missed: dict[str, int] = {}
