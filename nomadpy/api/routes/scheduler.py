"""/v1/simulate and /v1/rebalance, which Nomad does not have."""

from nomadpy.api import bodies
from nomadpy.api.context import Api, Route
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import as_struct, body_of, raw_body, write_options
from nomadpy.api.response import write_response
from nomadpy.models import calls
from nomadpy.models.scheduling.what_if import RebalanceRequest, WhatIfRequest
from nomadpy.rpc.methods import scheduler


async def simulate(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/simulate: what would move if this changed."""
    raw = await raw_body(api, request, bodies.SimulateRequest)
    jobs = [job for job in raw.get("Jobs") or () if isinstance(job, dict)]
    rest = {key: value for key, value in raw.items() if key != "Jobs"}
    arguments = as_struct(rest, bodies.SimulateRequest)
    options = write_options(api, request)
    for job in jobs:
        job.setdefault("Namespace", options.namespace)
    changed = WhatIfRequest(
        nodes_down=arguments.nodes_down,
        nodes_drained=arguments.nodes_drained,
        nodes_added=arguments.nodes_added,
        jobs=jobs,
        jobs_stopped=arguments.jobs_stopped,
    )
    call = calls.WhatIf(request=changed, options=options)
    return await write_response(request, await api.caller.call(scheduler.SIMULATE, call))


async def rebalance(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/rebalance: move allocations to improve placement, within a budget. DryRun only lists the moves."""
    arguments = await body_of(api, request, RebalanceRequest, optional=True)
    call = calls.Rebalance(request=arguments, options=write_options(api, request))
    return await write_response(request, await api.caller.call(scheduler.REBALANCE, call))


ROUTES = [
    Route("PUT POST", "/v1/simulate", simulate),
    Route("PUT POST", "/v1/rebalance", rebalance),
]
