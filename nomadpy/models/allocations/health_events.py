"""The task events with which clients report check results that servers act on."""

from nomadpy.models.allocations.allocation import Allocation, TaskEvent, TaskState

IMAGE_CHECK = "Image health check "
IMAGE_CHECK_FAILED = f"{IMAGE_CHECK}failed"
OUT_OF_RETRIES = "used up its retries"


def last_image_result(state: TaskState) -> TaskEvent | None:
    """Return the latest result of the image's HEALTHCHECK since the task started."""
    for event in reversed(state.events or ()):
        if event.type == "Started":
            break
        if event.driver_message.startswith(IMAGE_CHECK):
            return event
    return None


def repeats_image_result(state: TaskState, message: str) -> bool:
    """Whether a driver's message reports the image health that the task's events already show."""
    last = last_image_result(state)
    return last is not None and last.driver_message.partition(":")[0] == message.partition(":")[0]


def is_out_of_retries(alloc: Allocation) -> bool:
    """Whether the allocation is unhealthy because a check that fails deployments used up its retries."""
    verdict = alloc.deployment_status
    if verdict is None or verdict.healthy is not False:
        return False
    return any(
        event.type == "Alloc Unhealthy" and event.message.endswith(OUT_OF_RETRIES)
        for state in (alloc.task_states or {}).values()
        for event in state.events or ()
    )
