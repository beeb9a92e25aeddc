"""/v1/allocations and /v1/allocation/:id."""

from nomadpy.api import bodies
from nomadpy.api.context import Api, Route
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import body_of
from nomadpy.api.rpc_handlers import read, reader, write
from nomadpy.rpc.methods import allocs
from nomadpy.runtime.errors import InvalidRequestError


async def list_allocations(api: Api, request: Request) -> Reply:
    """GET /v1/allocations; flags: resources, task_states (absent means true)."""
    return await read(api, request, allocs.LIST, switches=("resources", "task_states"))


async def stop(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/allocation/:id/stop; flags: no_shutdown_delay, reschedule."""
    name = request.match_info["id"]
    switches = ("no_shutdown_delay", "reschedule")
    return await write(api, request, allocs.STOP, name, switches=switches)


async def schedule_state(api: Api, request: Request) -> Reply:
    """GET /v1/client/allocation/:id/pause: a task's schedule state, which is a Nomad Enterprise feature."""
    return await read(api, request, allocs.SCHEDULE_STATE, request.match_info["id"])


async def set_schedule_state(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/client/allocation/:id/pause."""
    body = await body_of(api, request, bodies.AllocPauseRequest, optional=True)
    if body.schedule_state not in ("pause", "run", "scheduled"):
        raise InvalidRequestError(
            f"invalid schedule state {body.schedule_state!r}: use pause, run or scheduled"
        )
    return await read(api, request, allocs.SET_SCHEDULE_STATE, request.match_info["id"])


ROUTES = [
    Route("GET", "/v1/allocations", list_allocations),
    Route("GET", "/v1/allocation/{id}", reader(allocs.GET)),
    Route("PUT POST", "/v1/allocation/{id}/stop", stop),
    Route("GET", "/v1/allocation/{id}/services", reader(allocs.SERVICES)),
    Route("GET", "/v1/client/allocation/{id}/pause", schedule_state),
    Route("PUT POST", "/v1/client/allocation/{id}/pause", set_schedule_state),
]
