"""Calls between the servers of one region."""

from __future__ import annotations

from nomadpy.models.calls.base import Call
from nomadpy.models.calls.from_agents import (
    ServerAddress,
)
from nomadpy.models.cluster_status import BackupStatus, CertificateExpiry
from nomadpy.models.envelope import WriteOptions


class StateSums(Call, frozen=True, kw_only=True, omit_defaults=True):
    """What the tables of a server's state added up to at the entry `index`. shape: of rows; others cannot be compared."""

    index: int
    shape: str
    sums: dict[str, str]


class ServerHello(Call, frozen=True, kw_only=True, omit_defaults=True):
    """What servers tell each other about themselves: at forming, and then every second as a sign of life.

    id: the server's raft id (stable over restarts). http, rpc: advertised host:port. expect: bootstrap_expect.
    initialized: it has raft state already. known: ids of the servers it has heard of, itself included.
    configuration: the raft servers it started from, empty while not initialized. leaving: it is about to go.
    formats: lowest and highest format of the log that it reads, and build the version of this software; a server of the
    first version says neither. checked: the newest sums of its state, see server/peers/state_check.py. access_control: whether it
    needs tokens. upgraded_since_ns: see server/peers/upgrade_timer.py. expiry, backups: for `cluster status`.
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


class RestoreStep(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Server.RestoreStep: what a server that was given a snapshot asks of the leader.

    reach > 0: only lengthen the log towards this index; the reply's index says how far it is. Else number < parts: set
    `data` aside as that piece; number == parts: replace the state by the pieces, whose digest together is sha256.
    """

    restore_id: str = ""
    number: int = 0
    parts: int = 0
    data: bytes = b""
    sha256: str = ""
    reach: int = 0
    options: WriteOptions = WriteOptions()


class ServerHelloReply(Call, frozen=True, kw_only=True, omit_defaults=True):
    """The answering server's own hello, and all it has heard of. removed: the one that asked is a server no more.
    too_old: why it cannot take part until it is upgraded, "" when it can.
    """

    me: ServerHello
    members: list[ServerHello] = []
    removed: bool = False
    too_old: str = ""
