"""Operator requests about nodes, pools, volumes, namespaces, quotas and settings."""

from nomadpy.models.access.job_policy import SentinelPolicy
from nomadpy.models.access.namespace import Namespace
from nomadpy.models.calls.base import Call
from nomadpy.models.cluster.operator import AutopilotConfiguration, SchedulerConfiguration
from nomadpy.models.envelope import WriteOptions
from nomadpy.models.nodes.host_volume import HostVolume
from nomadpy.models.nodes.node import DrainSpec, NodePool
from nomadpy.models.quotas.quota import QuotaSpec
from nomadpy.models.scheduling.what_if import RebalanceRequest, WhatIfRequest


class NodeDrainWrite(Call, frozen=True, kw_only=True, omit_defaults=True):
    """A drain update. A `spec` of None cancels the drain."""

    node_id: str
    options: WriteOptions = WriteOptions()
    spec: DrainSpec | None = None
    mark_eligible: bool = False
    meta: dict[str, str] | None = None


class NodeEligibilityWrite(Call, frozen=True, kw_only=True, omit_defaults=True):
    node_id: str
    eligibility: str
    options: WriteOptions = WriteOptions()


class HostVolumeWrite(Call, frozen=True, kw_only=True, omit_defaults=True):
    """HostVolume.Create and HostVolume.Register. Answer: models.host_volume.HostVolumeWritten."""

    volume: HostVolume
    options: WriteOptions = WriteOptions()
    keep: tuple[str, ...] = ()
    """The extension fields that keep their stored values."""


class NodePoolWrite(Call, frozen=True, kw_only=True, omit_defaults=True):
    pool: NodePool
    options: WriteOptions = WriteOptions()


class NamespaceWrite(Call, frozen=True, kw_only=True, omit_defaults=True):
    namespace: Namespace
    options: WriteOptions = WriteOptions()
    keep: tuple[str, ...] = ()
    """The extension fields that keep their stored values."""


class JobPolicyWrite(Call, frozen=True, kw_only=True, omit_defaults=True):
    policy: SentinelPolicy
    options: WriteOptions = WriteOptions()


class QuotaWrite(Call, frozen=True, kw_only=True, omit_defaults=True):
    quota: QuotaSpec
    options: WriteOptions = WriteOptions()
    keep: tuple[str, ...] = ()
    """The extension fields that keep their stored values."""


class WhatIf(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Scheduler.Simulate. Answer: models.what_if.WhatIfResponse."""

    request: WhatIfRequest
    options: WriteOptions = WriteOptions()


class Rebalance(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Scheduler.Rebalance. Answer: models.what_if.RebalanceResponse."""

    request: RebalanceRequest
    options: WriteOptions = WriteOptions()


class SchedulerConfigWrite(Call, frozen=True, kw_only=True, omit_defaults=True):
    """Sets the scheduler configuration. If `cas` is not None, it must match the current ModifyIndex."""

    config: SchedulerConfiguration
    options: WriteOptions = WriteOptions()
    cas: int | None = None


class AutopilotConfigWrite(Call, frozen=True, kw_only=True, omit_defaults=True):
    config: AutopilotConfiguration
    options: WriteOptions = WriteOptions()
    cas: int | None = None
