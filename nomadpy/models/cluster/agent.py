"""An agent's reports about its schedulers and its host."""

import msgspec

from nomadpy.models.base import Time, Wire


class SchedulerWorker(msgspec.Struct, frozen=True, kw_only=True):
    """A scheduler worker. `status` is Started or Paused, and `workload_status` is its current activity."""

    id: str
    enabled_schedulers: list[str]
    started: Time
    status: str
    workload_status: str


class SchedulerWorkers(msgspec.Struct, frozen=True, kw_only=True):
    """GET /v1/agent/schedulers. server_id: the server's member name."""

    server_id: str
    schedulers: list[SchedulerWorker]


class SchedulerWorkerConfig(msgspec.Struct, frozen=True, kw_only=True):
    """The request and response of /v1/agent/schedulers/config. `enabled_schedulers` lists job types, plus _core for housekeeping."""

    server_id: str = ""
    num_schedulers: int = 0
    enabled_schedulers: list[str] | None = None


class DiskUsage(Wire, frozen=True, kw_only=True):
    disk_mb: int = 0
    used_mb: int = 0


class HostData(Wire, frozen=True, kw_only=True):
    """An agent's host. `environment` is the agent's own, without secrets."""

    os: str = ""
    network: list[dict[str, str]] | None = None
    resolv_conf: str = ""
    hosts: str = ""
    environment: dict[str, str] | None = None
    disk: dict[str, DiskUsage] | None = None


class HostDataResponse(Wire, frozen=True, kw_only=True):
    """Host data. `agent_id` is a client's node ID or a server's ID."""

    agent_id: str = msgspec.field(default="", name="AgentID")
    host_data: HostData | None = None


class DoctorFinding(Wire, frozen=True, kw_only=True):
    """The result of one `nomadpy doctor` check. `status` is ok, warn, fail or skip, and `fix` is empty if it is ok."""

    check: str = ""
    status: str = ""
    message: str = ""
    fix: str = ""
