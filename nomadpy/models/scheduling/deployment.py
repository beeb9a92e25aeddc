"""Deployments: the progress of a rolling update."""

from nomadpy.models.base import ZERO_TIME, Duration, Time, Wire, always


class DeploymentState(Wire, frozen=True, kw_only=True):
    placed_canaries: list[str] | None = None
    auto_revert: bool = False
    progress_deadline: Duration = 0
    require_progress_by: Time = ZERO_TIME
    promoted: bool = False
    desired_canaries: int = 0
    desired_total: int = 0
    placed_allocs: int = 0
    healthy_allocs: int = 0
    unhealthy_allocs: int = 0
    auto_promote: bool = False


class Deployment(Wire, frozen=True, kw_only=True, omit_defaults=True):
    """A deployment. `waits_for` is an extension that appears only in responses, with a sentence for each group."""

    id: str = always(lambda: "")
    namespace: str = always(lambda: "")
    job_id: str = always(lambda: "")
    job_version: int = always(lambda: 0)
    job_modify_index: int = always(lambda: 0)
    job_spec_modify_index: int = always(lambda: 0)
    job_create_index: int = always(lambda: 0)
    is_multiregion: bool = always(lambda: False)
    task_groups: dict[str, DeploymentState] | None = always(lambda: None)
    status: str = always(lambda: "")
    status_description: str = always(lambda: "")
    create_index: int = always(lambda: 0)
    modify_index: int = always(lambda: 0)
    create_time: int = always(lambda: 0)
    modify_time: int = always(lambda: 0)
    eval_priority: int = always(lambda: 0)
    waits_for: dict[str, str] | None = None
