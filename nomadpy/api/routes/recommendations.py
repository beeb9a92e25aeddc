"""/v1/recommendations and /v1/recommendation."""

from nomadpy.api.context import Api, Route
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import body_of, write_options
from nomadpy.api.response import write_response
from nomadpy.api.rpc_handlers import read, reader
from nomadpy.models.autoscaling.recommendation import (
    Recommendation,
    RecommendationApplyRequest,
    RecommendationsApply,
    RecommendationWrite,
)
from nomadpy.rpc.methods import recommendations


async def list_recommendations(api: Api, request: Request) -> Reply:
    """GET /v1/recommendations; parameters: job, group, task."""
    return await read(api, request, recommendations.LIST, words=("job", "group", "task"))


async def write_recommendation(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/recommendation."""
    body = await body_of(api, request, Recommendation)
    options = write_options(api, request, body_namespace=body.namespace, body_region=body.region)
    call = RecommendationWrite(recommendation=body, options=options)
    return await write_response(request, await api.caller.call(recommendations.UPSERT, call))


async def apply_recommendations(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/recommendations/apply."""
    body = await body_of(api, request, RecommendationApplyRequest)
    call = RecommendationsApply(body=body, options=write_options(api, request))
    return await write_response(request, await api.caller.call(recommendations.APPLY, call))


ROUTES = [
    Route("GET", "/v1/recommendations", list_recommendations),
    Route("PUT POST", "/v1/recommendations/apply", apply_recommendations),
    Route("PUT POST", "/v1/recommendation", write_recommendation),
    Route("GET", "/v1/recommendation/{id}", reader(recommendations.GET)),
]
