"""A node drain's progress. This is an extension to Nomad's API."""

from nomadpy.models.base import ZERO_TIME, Duration, Time, Wire


class DrainingAllocation(Wire, frozen=True, kw_only=True):
    """An allocation that the drain is waiting for.

    - reason: stopping, replacing, migrate, availability, batch, system or unreachable. `description` says the same in a
      sentence.
    - stops_within: how long its tasks can take to stop, including shutdown delays and kill timeouts.
    - told_by: the latest time that they will be signaled, or the zero time if they already were or there is no limit.
    """

    id: str = ""
    namespace: str = ""
    job_id: str = ""
    task_group: str = ""
    name: str = ""
    client_status: str = ""
    reason: str = ""
    description: str = ""
    stops_within: Duration = 0
    told_by: Time = ZERO_TIME


class DrainProgress(Wire, frozen=True, kw_only=True):
    """The allocations that remain on a draining node. `deadline` is the zero time if there is none.

    `hidden` counts those in namespaces that the caller cannot read.
    """

    node_id: str = ""
    draining: bool = False
    deadline: Time = ZERO_TIME
    allocations: list[DrainingAllocation] | None = None
    hidden: int = 0
