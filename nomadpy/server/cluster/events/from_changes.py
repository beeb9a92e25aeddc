"""Convert a log entry's changes to events with Nomad's topics and types. Pure.

Most servers have no subscribers, so an event is encoded on first use. Until then it holds a
reference to its object, and its size is an estimate. Only allocations, evaluations and
deployments are encoded lazily, because they are numerous and their sizes are predictable.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple

import msgspec

from nomadpy.feature_state.alerts import ALERTS
from nomadpy.feature_state.auth_methods import ACL_AUTH_METHODS, ACL_BINDING_RULES
from nomadpy.models import event
from nomadpy.models.allocations.allocation import Allocation
from nomadpy.models.csi.volume import VolumeSpec, spec_fields
from nomadpy.models.nodes.node import Node
from nomadpy.models.scheduling.deployment import Deployment
from nomadpy.models.scheduling.evaluation import Evaluation
from nomadpy.rpc.denials import runs_rule_name
from nomadpy.server.access.access_control.auth_method_view import shown_method
from nomadpy.server.access.access_control.token_validation import shown_token
from nomadpy.server.access.variables.endpoints import variable_metadata
from nomadpy.state import schema
from nomadpy.state.engine.changes import Change, ChangeSet
from nomadpy.state.engine.snapshot import Snapshot

_BY_ROW = "by row"
"""For commands that touch several tables, each event type is its topic plus Upserted or Deleted."""

TYPES = {
    "JobRegister": "JobRegistered",
    "JobDeregister": "JobDeregistered",
    "JobBatchPurge": "JobBatchDeregistered",
    "ReleaseWrite": "JobRegistered",
    "RunStart": "JobRegistered",
    "RunCancel": "JobDeregistered",
    "RunsCancel": "JobDeregistered",
    "JobScale": "JobRegistered",
    "NodeRegister": "NodeRegistration",
    "NodeStatus": "NodeStreamEvent",
    "NodeSuspicion": "NodeStreamEvent",
    "NodeDrain": "NodeDrain",
    # Nomad has a type NodeEligibility, and does not use it.
    "NodeEligibility": "NodeDrain",
    "NodeDeregister": "NodeDeregistration",
    "NodePoolUpsert": "NodePoolUpserted",
    "NodePoolDelete": "NodePoolDeleted",
    "EvalUpsert": "EvaluationUpdated",
    "AllocClientUpdate": "AllocationUpdated",
    "AllocTransition": "AllocationUpdateDesiredStatus",
    "PlanResults": "PlanResult",
    "PackedPlans": "PlanResult",
    "DeploymentUpdate": "DeploymentStatusUpdate",
    "DeploymentAllocHealth": "DeploymentAllocHealth",
    "DeploymentPromote": "DeploymentPromotion",
    "HostVolumeUpsert": "HostVolumeRegistered",
    "HostVolumeOperationSet": "HostVolumeOperationUpdated",
    "HostVolumeOperationsSet": "HostVolumeOperationUpdated",
    "VolumeReplicationSet": "HostVolumeRegistered",
    "HostVolumeDelete": "HostVolumeDeleted",
    "CSIVolumeSet": "CSIVolumeRegistered",
    "CSIVolumeDelete": "CSIVolumeDeregistered",
    "VariableSet": "VariableUpdated",
    "VariableLock": "VariableUpdated",
    "VariableUnlock": "VariableUpdated",
    "ACLBootstrap": "ACLTokenUpserted",
    "ACLTokenUpsert": "ACLTokenUpserted",
    "ACLTokenDelete": "ACLTokenDeleted",
    "ACLPolicyUpsert": "ACLPolicyUpserted",
    "ACLPolicyDelete": "ACLPolicyDeleted",
    "ACLRoleUpsert": "ACLRoleUpserted",
    "ACLRoleDelete": "ACLRoleDeleted",
    "ACLAuthMethodUpsert": "ACLAuthMethodUpserted",
    "ACLAuthMethodDelete": "ACLAuthMethodDeleted",
    "ACLBindingRuleUpsert": "ACLBindingRuleUpserted",
    "ACLBindingRuleDelete": "ACLBindingRuleDeleted",
    "ServiceReport": "ServiceRegistration",
    "ServiceDelete": "ServiceDeregistration",
    "CatalogRegister": "ServiceRegistration",
    "CatalogDeregister": "ServiceDeregistration",
    "CatalogCheckUpdate": "ServiceRegistration",
    "Replicate": _BY_ROW,
    # Extensions: Nomad emits no events for these.
    "FrameworkKill": "AllocationUpdateDesiredStatus",
    "FrameworkDelete": "AllocationUpdateDesiredStatus",
    "JobStability": "JobStabilityUpdated",
    "JobHealthUpdate": "JobHealthUpdated",
    "AlertsUpdate": "AlertUpdated",
    "JobTag": "JobVersionTagged",
    "VariableDelete": "VariableDeleted",
    "SchedulerConfigSet": "SchedulerConfigurationUpdated",
    "AutopilotConfigSet": "AutopilotConfigurationUpdated",
    "Restore": "SnapshotRestored",
}
"""The type of all events that a command causes. Other commands emit no events."""

_TYPES_OF_TOPICS = {
    # An evaluation completes in its plan's entry. In Nomad it completes in the next one, which has this type.
    ("PlanResult", "Evaluation"): "EvaluationUpdated",
    ("JobRegistered", "Variable"): "VariableUpdated",
}

_encode = msgspec.json.Encoder().encode


class _Kind(NamedTuple):
    """How one table's changes become events.

    `payload` is the object's key in the payload. `show` returns the object without secrets; it
    also receives the state after the change, or None for lazily encoded events. `also` returns
    the filter keys. `deletions` enables events for deleted rows. `weigh` estimates the encoded
    size, or is None to encode immediately. `types` holds the event types for an upsert and a
    deletion, or is None to use the command's.
    """

    topic: str
    payload: str
    key: Callable[[Any], str]
    show: Callable[[Any, Any], Any] = lambda row, _: row
    also: Callable[[Any], list[str] | None] = lambda _: None
    deletions: bool = True
    weigh: Callable[[Any], int] | None = None
    types: tuple[str, str] | None = None


class PendingEvent(msgspec.Struct, gc=False):
    """An event that may not be encoded yet. `size` is its actual or estimated encoded size in
    bytes.
    """

    topic: str
    type: str
    key: str
    namespace: str
    filter_keys: list[str] | None
    index: int
    payload: str
    shown: Any
    size: int = 0
    body: bytes = b""
    purged: bool = False
    runs_rule_name: str = ""

    def encoded(self) -> bytes:
        """The event as JSON."""
        if not self.body:
            self.body = _encode(
                event.Event(
                    topic=self.topic,
                    type=self.type,
                    key=self.key,
                    namespace=self.namespace,
                    filter_keys=self.filter_keys,
                    index=self.index,
                    payload={self.payload: self.shown} | ({"Deleted": True} if self.purged else {}),
                )
            )
            self.shown = None
            self.size = len(self.body)
        return self.body

    def is_named(self, key: str) -> bool:
        """Whether the event matches this filter key."""
        return key in (event.ALL, self.key) or key in (self.filter_keys or ())


class EntryEvents:
    """The events of one log entry, in change order. `size` is the sum of their sizes."""

    __slots__ = ("_items", "_type", "index", "size")

    def __init__(self, index: int, type_: str) -> None:
        self.index = index
        self.size = 0
        self._type = type_
        self._items: list[PendingEvent | tuple[_Kind, Any]] = []

    def __len__(self) -> int:
        return len(self._items)

    def __iter__(self) -> Iterator[PendingEvent]:
        return map(self.event, range(len(self._items)))

    def event(self, number: int) -> PendingEvent:
        """Return the event at this position."""
        item = self._items[number]
        if isinstance(item, tuple):
            kind, row = item
            item = self._items[number] = self._build_event(kind, row, None)
            item.size = 0 if kind.weigh is None else kind.weigh(row)
        return item

    def encoded(self, event: PendingEvent) -> bytes:
        """An event of this entry as JSON."""
        self.size -= event.size
        body = event.encoded()
        self.size += event.size
        return body

    def add(self, changes: Iterable[Change], snapshot: Snapshot) -> None:
        """Add changes. Lazily encoded objects are left as they are, because most are never read."""
        for change in changes:
            kind = _KINDS.get(change.table)
            if kind is None:
                continue
            row = change.after
            if row is None:
                if not kind.deletions:
                    continue
                row = change.before
            if kind.weigh is None:
                type_ = "" if kind.types is None else kind.types[change.after is None]
                if self._type == _BY_ROW:
                    type_ = kind.topic + ("Deleted" if change.after is None else "Upserted")
                pending = self._build_event(kind, row, snapshot, type_)
                pending.purged = change.after is None and change.table == schema.JOBS.name
                self.append(pending)
            else:
                self._items.append((kind, row))
                self.size += kind.weigh(row)

    def append(self, event: PendingEvent) -> None:
        """Add an event, encoded."""
        event.encoded()
        self._items.append(event)
        self.size += event.size

    def _build_event(
        self, kind: _Kind, row: Any, snapshot: Snapshot | None, type_: str = ""
    ) -> PendingEvent:
        return PendingEvent(
            kind.topic,
            type_ or _TYPES_OF_TOPICS.get((self._type, kind.topic), self._type),
            kind.key(row),
            getattr(row, "namespace", ""),
            kind.also(row),
            self.index,
            kind.payload,
            kind.show(row, snapshot),
            runs_rule_name=runs_rule_name(row),
        )


def events_of(changes: ChangeSet, snapshot: Snapshot) -> EntryEvents:
    """The events of a log entry. snapshot: the state after it."""
    type_ = TYPES.get(changes.command, "")
    entry_events = EntryEvents(changes.index, type_)
    if changes.restored and type_:
        entry_events.append(_restored(changes.index, type_))
    elif type_:
        entry_events.add(changes.changes, snapshot)
    return entry_events


def _restored(index: int, type_: str) -> PendingEvent:
    return PendingEvent(
        "Operator", type_, "snapshot", "", None, index, "Snapshot", {"Index": index}
    )


def _without_job(alloc: Allocation, _: object) -> Allocation:
    return msgspec.structs.replace(alloc, job=None)


def _without_secret(node: Node, _: object) -> Node:
    return msgspec.structs.replace(node, secret_id="", drain=node.drain_strategy is not None)


def _weight_of_alloc(alloc: Allocation) -> int:
    return 3072 + 2048 * len(alloc.task_states or ())


def _weight_of_evaluation(evaluation: Evaluation) -> int:
    return 1024 + 1536 * len(evaluation.failed_tg_allocs or ())


def _weight_of_deployment(deployment: Deployment) -> int:
    return 1024 + 512 * len(deployment.task_groups or ())


def _id(row: Any) -> str:
    return str(row.id)


def _name(row: Any) -> str:
    return str(row.name)


_KINDS: dict[str, _Kind] = {
    # view.py takes the kind from the first filter key.
    ALERTS.name: _Kind(
        "Alert",
        "Alert",
        _id,
        show=lambda row, _: row.for_reader(can_read_logs=False),
        also=lambda row: [row.kind, row.subject],
        types=("AlertUpdated", "AlertResolved"),
    ),
    schema.JOBS.name: _Kind("Job", "Job", _id),
    schema.JOB_HEALTH.name: _Kind(
        "JobHealth",
        "JobHealth",
        lambda row: str(row.job_id),
        also=lambda row: [row.parent_id] if row.parent_id else None,
        deletions=False,
    ),
    schema.EVALS.name: _Kind(
        "Evaluation",
        "Evaluation",
        _id,
        also=lambda row: [row.job_id, row.deployment_id],
        deletions=False,
        weigh=_weight_of_evaluation,
    ),
    schema.ALLOCS.name: _Kind(
        "Allocation",
        "Allocation",
        _id,
        show=_without_job,
        also=lambda row: [row.job_id, row.deployment_id],
        deletions=False,
        weigh=_weight_of_alloc,
    ),
    schema.DEPLOYMENTS.name: _Kind(
        "Deployment",
        "Deployment",
        _id,
        also=lambda row: [row.job_id],
        deletions=False,
        weigh=_weight_of_deployment,
    ),
    schema.NODES.name: _Kind("Node", "Node", _id, show=_without_secret),
    schema.NODE_POOLS.name: _Kind("NodePool", "NodePool", _name),
    schema.HOST_VOLUMES.name: _Kind(
        "HostVolume", "Volume", _id, also=lambda row: [row.id, row.name, row.plugin_id]
    ),
    schema.CSI_VOLUMES.name: _Kind(
        "CSIVolume",
        "Volume",
        _id,
        lambda row, _: VolumeSpec(**spec_fields(row)),
        also=lambda row: [row.id, row.name, row.plugin_id],
    ),
    schema.VARIABLES.name: _Kind(
        "Variable", "Metadata", lambda row: str(row.path), lambda row, _: variable_metadata(row)
    ),
    schema.ACL_TOKENS.name: _Kind(
        "ACLToken",
        "ACLToken",
        lambda row: str(row.accessor_id),
        lambda row, state: msgspec.structs.replace(shown_token(state, row), secret_id=""),
    ),
    schema.ACL_POLICIES.name: _Kind("ACLPolicy", "ACLPolicy", _name),
    schema.ACL_ROLES.name: _Kind("ACLRole", "ACLRole", _id, also=lambda row: [row.name]),
    ACL_AUTH_METHODS.name: _Kind(
        "ACLAuthMethod", "AuthMethod", _name, lambda row, _: shown_method(row)
    ),
    ACL_BINDING_RULES.name: _Kind(
        "ACLBindingRule", "ACLBindingRule", _id, also=lambda row: [row.auth_method]
    ),
    schema.SERVICES.name: _Kind(
        "Service",
        "Service",
        _id,
        also=lambda row: [row.job_id, row.service_name],
        types=("ServiceRegistration", "ServiceDeregistration"),
    ),
    schema.SCHEDULER_CONFIG.name: _Kind("Operator", "SchedulerConfig", lambda _: "scheduler"),
    schema.AUTOPILOT.name: _Kind("Operator", "AutopilotConfig", lambda _: "autopilot"),
}
"""By table. Nomad has no topic for the others."""
