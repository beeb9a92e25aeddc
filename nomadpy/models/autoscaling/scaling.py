"""Scaling policies and scaling events."""

from typing import Any

from nomadpy.models.base import Wire, always


class ScalingPolicy(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """A scaling policy. `file_count` is the job file's count while the group is scaled to a different one."""

    min: int = always(lambda: 0)
    max: int = always(lambda: 0)
    policy: dict[str, Any] | None = always(lambda: None)
    enabled: bool = always(lambda: False)
    type: str = always(lambda: "")
    id: str = always(lambda: "")
    namespace: str = ""
    target: dict[str, str] | None = always(lambda: None)
    create_index: int = always(lambda: 0)
    modify_index: int = always(lambda: 0)
    file_count: int | None = None


class ScalingCheck(Wire, frozen=True, kw_only=True):
    """One check's result: its latest measured `value` and its strategy's `target`."""

    name: str
    source: str
    query: str
    target: str
    value: float | None = None
    error: str = ""


class ScalingEvaluation(Wire, frozen=True, kw_only=True):
    """The autoscaler's last evaluation of a policy. Times are Unix nanoseconds.

    `wanted` is the recommended count. `held` says why it was not applied, at least until `until` (0 if unknown).
    """

    time: int
    count: int
    wanted: int
    reason: str
    held: str = ""
    until: int = 0
    checks: list[ScalingCheck] | None = None


class ShownScalingPolicy(ScalingPolicy, frozen=True, kw_only=True, omit_defaults=True):
    """A policy in API responses."""

    last_evaluation: ScalingEvaluation | None = None


class ScalingPolicyListStub(Wire, frozen=True, kw_only=True):
    id: str = ""
    enabled: bool = False
    type: str = ""
    target: dict[str, str] | None = None
    create_index: int = 0
    modify_index: int = 0


class ScalingEvent(Wire, frozen=True, kw_only=True):
    count: int | None = None
    previous_count: int = 0
    error: bool = False
    message: str = ""
    meta: dict[str, Any] | None = None
    eval_id: str | None = None
    time: int = 0
    create_index: int = 0
