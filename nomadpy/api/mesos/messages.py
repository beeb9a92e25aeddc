"""The calls of Mesos' v1 scheduler API in their JSON form, limited to the supported fields.

Tasks are strict, so that a setting is never dropped silently. Other messages ignore unknown fields, as Mesos does.
"""

from typing import Annotated, Any, Literal

import msgspec

_Int64 = Annotated[int, msgspec.Meta(ge=-(2**63), le=2**63 - 1)]


class Id(msgspec.Struct):
    """The ID of a framework, offer, agent or task."""

    value: str = ""


class Capability(msgspec.Struct):
    """A feature that a framework opts in to."""

    type: str = ""


class FrameworkInfo(msgspec.Struct):
    """A framework. It has an ID when it resubscribes."""

    name: str = ""
    id: Id | None = None
    role: str = "*"
    roles: list[str] = []
    failover_timeout: float = 0.0
    capabilities: list[Capability] = []


class Subscribe(msgspec.Struct):
    """Open the event stream."""

    framework_info: FrameworkInfo
    suppressed_roles: list[str] = []


class Filters(msgspec.Struct):
    """How long to withhold a declined node."""

    refuse_seconds: float = 5.0


class Launch(msgspec.Struct):
    """Tasks stay undecoded here, so that an invalid one fails alone."""

    task_infos: list[dict[str, Any]] = []


class Operation(msgspec.Struct):
    """What to do with offers."""

    type: str = ""
    launch: Launch = msgspec.field(default_factory=Launch)


class OfferReply(msgspec.Struct):
    """Accept or decline offers."""

    offer_ids: list[Id] = []
    operations: list[Operation] = []
    filters: Filters = msgspec.field(default_factory=Filters)


class TaskReference(msgspec.Struct):
    """A task to kill or reconcile, or with `uuid`, an update to acknowledge."""

    task_id: Id
    uuid: bytes = b""
    kill_policy: dict[str, Any] | None = None


class Reconcile(msgspec.Struct):
    """Request the states of tasks, or of all tasks if none is listed."""

    tasks: list[TaskReference] = []


class Call(msgspec.Struct):
    """A request. `type` names the field that is set."""

    type: str
    framework_id: Id | None = None
    subscribe: Subscribe | None = None
    accept: OfferReply | None = None
    decline: OfferReply | None = None
    kill: TaskReference | None = None
    acknowledge: TaskReference | None = None
    reconcile: Reconcile = msgspec.field(default_factory=Reconcile)


class _Strict(msgspec.Struct, forbid_unknown_fields=True):
    pass


class _Scalar(_Strict):
    value: float


class _Range(_Strict):
    begin: _Int64
    end: _Int64


class _Ranges(_Strict):
    range: list[_Range] = []


class _Resource(_Strict):
    name: Literal["cpus", "mem", "disk", "ports"]
    type: str = ""
    scalar: _Scalar | None = None
    ranges: _Ranges | None = None
    role: str = "*"
    allocation_info: Any = None


class _Variable(_Strict):
    name: str
    value: str = ""
    type: Literal["VALUE"] = "VALUE"


class _Environment(_Strict):
    variables: list[_Variable] = []


class _Uri(_Strict):
    value: str
    extract: bool = True
    executable: bool = False
    cache: bool = False
    output_file: str = ""


class CommandInfo(_Strict):
    """Without `shell`, `arguments` starts with the program's name."""

    value: str = ""
    shell: bool = True
    arguments: list[str] = []
    environment: _Environment = msgspec.field(default_factory=_Environment)
    uris: list[_Uri] = []
    user: str = ""


class _Docker(_Strict):
    image: str
    network: Literal["HOST"] = "HOST"
    force_pull_image: bool = False


class _Container(_Strict):
    type: Literal["DOCKER"]
    docker: _Docker


class _Label(_Strict):
    key: str
    value: str = ""


class _Labels(_Strict):
    labels: list[_Label] = []


class _Duration(_Strict):
    nanoseconds: _Int64


class _KillPolicy(_Strict):
    grace_period: _Duration | None = None


class TaskInfo(_Strict):
    """A command task. `name` and `discovery` are informational in Mesos too."""

    task_id: Id
    command: CommandInfo
    agent_id: Id | None = None
    name: str = ""
    resources: list[_Resource] = []
    container: _Container | None = None
    labels: _Labels = msgspec.field(default_factory=_Labels)
    kill_policy: _KillPolicy | None = None
    discovery: Any = None
