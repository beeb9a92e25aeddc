"""Cluster-wide settings and the health of the servers."""

from typing import Any

import msgspec

from nomadpy.models.base import ZERO_TIME, Duration, Time, Wire, always

BINPACK = "binpack"
SPREAD = "spread"
BALANCED = "balanced"
GPU_AWARE = "gpu-aware"
SCHEDULER_ALGORITHMS = (BINPACK, SPREAD, BALANCED, GPU_AWARE)
"""Node ranking algorithms. The first two are Nomad's, and the others are extensions."""


class PreemptionConfig(Wire, frozen=True, kw_only=True):
    system_scheduler_enabled: bool = False
    sys_batch_scheduler_enabled: bool = False
    batch_scheduler_enabled: bool = False
    service_scheduler_enabled: bool = False


class SchedulerConfiguration(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """`ignore_outside_load` is an extension: rank nodes by their reservations alone."""

    scheduler_algorithm: str = always(lambda: "")
    preemption_config: PreemptionConfig = msgspec.field(default_factory=PreemptionConfig)
    memory_oversubscription_enabled: bool = always(lambda: False)
    reject_job_registration: bool = always(lambda: False)
    pause_eval_broker: bool = always(lambda: False)
    node_limit_for_feasibility_checks: int = always(lambda: 0)
    create_index: int = always(lambda: 0)
    modify_index: int = always(lambda: 0)
    ignore_outside_load: bool = False


class SchedulerConfigurationResponse(Wire, frozen=True, kw_only=True):
    scheduler_config: SchedulerConfiguration | None = None
    index: int = 0
    last_contact: int = 0
    known_leader: bool = False
    next_token: str = ""


class SchedulerSetConfigurationResponse(Wire, frozen=True, kw_only=True):
    updated: bool = False
    index: int = 0


class LeaderLoop(Wire, frozen=True, kw_only=True):
    """A leader loop's status. Counts are since the leader's process started, and `working` means that it is running now."""

    name: str = ""
    running: bool = False
    working: bool = False
    rounds: int = 0
    failures: int = 0
    last_start: Time = ZERO_TIME
    last_duration: Duration = 0
    last_error: str = ""
    last_error_time: Time = ZERO_TIME


class ServerEndpoint(Wire, frozen=True, kw_only=True):
    """A server, and the advertised HOST:PORT of its API."""

    id: str = ""
    address: str = ""


class ServerEndpoints(Wire, frozen=True, kw_only=True):
    """The servers among which a client can fail over. `address` and `has_leader` describe the one that responded."""

    region: str = ""
    address: str = ""
    has_leader: bool = False
    servers: list[ServerEndpoint] | None = None


class RaftServer(Wire, frozen=True, kw_only=True):
    id: str = ""
    node: str = ""
    address: str = ""
    leader: bool = False
    voter: bool = False
    raft_protocol: str = ""


class RaftConfiguration(Wire, frozen=True, kw_only=True):
    servers: list[RaftServer] | None = None
    index: int = 0


class AutopilotConfiguration(Wire, frozen=True, kw_only=True):
    cleanup_dead_servers: bool = False
    last_contact_threshold: str = ""
    max_trailing_logs: int = 0
    min_quorum: int = 0
    server_stabilization_time: str = ""
    enable_redundancy_zones: bool = False
    disable_upgrade_migration: bool = False
    enable_custom_upgrades: bool = False
    create_index: int = 0
    modify_index: int = 0


class ServerHealth(Wire, frozen=True, kw_only=True):
    id: str = ""
    name: str = ""
    address: str = ""
    serf_status: str = ""
    version: str = ""
    leader: bool = False
    last_contact: str = ""
    last_term: int = 0
    last_index: int = 0
    healthy: bool = False
    voter: bool = False
    stable_since: Time = ZERO_TIME


class MissingServer(Wire, frozen=True, kw_only=True):
    """A dead server that autopilot has removed from Raft, and that nobody has replaced. Address is "" if it is unknown."""

    id: str = ""
    name: str = ""
    address: str = ""


class OperatorHealthReply(Wire, frozen=True, kw_only=True):
    """As in Nomad, Healthy and Servers cover only the Raft peers. MissingServers is omitted if there are none."""

    healthy: bool = False
    failure_tolerance: int = 0
    servers: list[ServerHealth] | None = None
    leader: str = ""
    voters: list[str] | None = None
    missing_servers: list[MissingServer] | msgspec.UnsetType = msgspec.UNSET


class RootKeyMeta(Wire, frozen=True, kw_only=True):
    key_id: str = ""
    algorithm: str = ""
    create_time: int = 0
    create_index: int = 0
    modify_index: int = 0
    state: str = ""
    publish_time: int = 0


class AgentMember(Wire, frozen=True, kw_only=True):
    name: str = ""
    addr: str = ""
    port: int = 0
    tags: dict[str, str] | None = None
    status: str = ""
    protocol_min: int = 0
    protocol_max: int = 0
    protocol_cur: int = 0
    delegate_min: int = 0
    delegate_max: int = 0
    delegate_cur: int = 0


class ServerMembers(Wire, frozen=True, kw_only=True):
    server_name: str = ""
    server_region: str = ""
    server_dc: str = msgspec.field(default="", name="ServerDC")
    members: list[AgentMember] | None = None


class AgentSelf(Wire, frozen=True, kw_only=True):
    config: dict[str, Any] | None = msgspec.field(default=None, name="config")
    member: AgentMember = msgspec.field(default_factory=AgentMember, name="member")
    stats: dict[str, dict[str, str] | None] | None = msgspec.field(default=None, name="stats")


class AgentHealth(Wire, frozen=True, kw_only=True):
    ok: bool = msgspec.field(default=False, name="ok")
    message: str = msgspec.field(default="", name="message")


class AgentHealthResponse(Wire, frozen=True, kw_only=True, omit_defaults=True):
    client: AgentHealth | None = msgspec.field(default=None, name="client")
    server: AgentHealth | None = always(lambda: None, name="server")


class ClusterCapacity(Wire, frozen=True, kw_only=True):
    """The capacity of all ready nodes and how much of it is allocated. CPU is in MHz.

    `ready`, `eligible` and `draining` count nodes. A ready node can also be draining or ineligible.
    """

    nodes: int = 0
    ready: int = 0
    eligible: int = 0
    draining: int = 0
    allocations: int = 0
    cpu: int = 0
    cpu_allocated: int = 0
    memory_mb: int = 0
    memory_allocated_mb: int = 0
