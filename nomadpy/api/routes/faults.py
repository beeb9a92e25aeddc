"""/v1/agent/fault and /v1/faults: inject a temporary fault into an agent or a service."""

from nomadpy.api import bodies
from nomadpy.api.context import Api, Handler, Route
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import body_of, query_options, target_of, token_of
from nomadpy.api.response import body_response
from nomadpy.api.rpc_handlers import reader, upserter, writer
from nomadpy.models.calls import FaultStart, FaultStop, Read
from nomadpy.models.calls.service_faults import ServiceFaultWrite
from nomadpy.models.envelope import Answer
from nomadpy.models.faults import ServiceFaultSpec
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import faults


async def begin(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/agent/fault?server_id= or ?node_id=. The node undoes the fault by its own timer."""
    call = await _parse_fault(api, request)
    method = faults.NODE_FAULT if call.node_id else faults.FAULT
    return await body_response(request, (await api.caller.call(method, call)).body, {})


async def check(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/agent/fault/check: validate a fault without injecting it."""
    call = await _parse_fault(api, request)
    method = faults.NODE_CHECK if call.node_id else faults.CHECK
    return await body_response(request, (await api.caller.call(method, call)).body, {})


async def running(api: Api, request: Request) -> Reply:
    """GET /v1/agent/faults: the active faults on all agents. Works without a leader."""
    call = Read(options=query_options(api, request))
    return await body_response(request, (await api.caller.call(faults.LIST, call)).body, {})


async def status(api: Api, request: Request) -> Reply:
    """GET /v1/agent/faults/{id}: an active or recent fault, with its effect. Works without a leader."""
    call = Read(id=request.match_info["id"], options=query_options(api, request))
    return await body_response(request, (await api.caller.call(faults.READ, call)).body, {})


async def stop(api: Api, request: Request) -> Reply:
    """DELETE /v1/agent/faults/{id}: answers when the node has undone the fault."""
    call = FaultStop(id=request.match_info["id"], token=token_of(request))
    return await body_response(request, (await api.caller.call(faults.STOP, call)).body, {})


async def _parse_fault(api: Api, request: Request) -> FaultStart:
    options = query_options(api, request)
    node_id, server_id = target_of(api, request)
    body = await body_of(api, request, bodies.FaultStartRequest)
    return FaultStart(
        node_id=node_id,
        server_id=server_id,
        fault=body.fault,
        amount=body.amount,
        job=body.job,
        namespace=options.namespace,
        duration=body.duration,
        token=token_of(request),
    )


def _submitter(method: Method[ServiceFaultWrite, Answer]) -> Handler:
    return upserter(
        method,
        ServiceFaultSpec,
        lambda body, options: ServiceFaultWrite(spec=body, options=options),
        key="",
        mismatch="",
    )


ROUTES = [
    Route("PUT POST", "/v1/agent/fault", begin),
    Route("PUT POST", "/v1/agent/fault/check", check),
    Route("GET", "/v1/agent/faults", running),
    Route("DELETE", "/v1/agent/faults/{id}", stop),
    Route("GET", "/v1/agent/faults/{id}", status),
    Route("GET", "/v1/faults", reader(faults.LIST_SERVICES)),
    Route("PUT POST", "/v1/faults", _submitter(faults.START_SERVICE)),
    Route("PUT POST", "/v1/faults/check", _submitter(faults.CHECK_SERVICE)),
    Route("GET", "/v1/faults/addresses/{id}", reader(faults.ADDRESSES)),
    Route("GET", "/v1/fault/{id}", reader(faults.READ_SERVICE)),
    Route("DELETE", "/v1/fault/{id}", writer(faults.STOP_SERVICE)),
]
