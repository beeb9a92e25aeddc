"""/v1/jobs, /v1/job/:id and /v1/validate/job.

A job ID can contain `/`, so everything under /v1/job/ is one route, and the last path segments select the operation. Only
unencoded slashes separate segments: `shop%2Fplan` is a job ID, and `shop/plan` is the plan operation on `shop`.
"""

from collections.abc import Awaitable, Callable
from typing import Any
from urllib.parse import unquote

import msgspec

from nomadpy.api import bodies
from nomadpy.api.context import Api, Handler, Route, StreamRoute
from nomadpy.api.errors import text_response
from nomadpy.api.extensions import has_nomads_types
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import (
    as_struct,
    body_of,
    flags,
    go_bool,
    go_int,
    go_uint,
    query_options,
    raw_body,
    write_options,
)
from nomadpy.api.response import read_response, write_response
from nomadpy.api.routes.exec import action
from nomadpy.api.routes.job_children import dispatch, dispatch_payload, force
from nomadpy.api.routes.job_parsing import parse
from nomadpy.api.routes.run_files import submit
from nomadpy.api.routes.runs import cancel_all, delete_all, list_runs
from nomadpy.api.routing import raw_tail
from nomadpy.api.rpc_handlers import read, reader
from nomadpy.models import calls
from nomadpy.models.envelope import ALL_NAMESPACES, Answer, WriteOptions
from nomadpy.rpc.method import Method
from nomadpy.rpc.methods import jobs
from nomadpy.runtime.errors import InvalidRequestError

_READS: dict[str, tuple[Method[calls.Read, Answer], tuple[str, ...], tuple[str, ...]]] = {
    # last word of the path: method, switches, words
    "allocations": (jobs.ALLOCATIONS, ("all",), ()),
    "evaluations": (jobs.EVALUATIONS, (), ()),
    "deployments": (jobs.DEPLOYMENTS, ("all",), ()),
    "deployment": (jobs.LATEST_DEPLOYMENT, (), ()),
    "health": (jobs.HEALTH, (), ()),
    "rollback": (jobs.ROLLBACK_PLAN, (), ()),
    "summary": (jobs.SUMMARY, (), ()),
    "versions": (jobs.VERSIONS, ("diffs",), ("diff_tag", "diff_version")),
    "services": (jobs.SERVICES, (), ()),
    "actions": (jobs.ACTIONS, (), ()),
    "submission": (jobs.SUBMISSION, (), ("version",)),
    "scale": (jobs.SCALE_STATUS, (), ()),
}


_JobHandler = Callable[[Api, Request, str], Awaitable[Reply]]


async def list_jobs(api: Api, request: Request) -> Reply:
    """GET /v1/jobs; flags: meta."""
    call = calls.Read(options=query_options(api, request), flags=flags(request, switches=("meta",)))
    return await read_response(request, await api.caller.call(jobs.LIST, call))


async def list_statuses(api: Api, request: Request) -> Reply:
    """GET or POST /v1/jobs/statuses; flags: include_children, and jobs (a JSON list of {Namespace, ID}) of a body."""
    options = query_options(api, request)
    read_flags = flags(request, switches=("include_children",))
    if request.body_exists:
        body = await body_of(api, request, bodies.JobStatusesRequest)
        if not body.jobs:
            raise InvalidRequestError("no jobs in request")
        read_flags["jobs"] = msgspec.json.encode(body.jobs).decode()
        if body.include_children:
            read_flags["include_children"] = "true"
        # Each job has its own namespace, and all come in one page.
        options = msgspec.structs.replace(options, namespace=ALL_NAMESPACES, per_page=0)
    call = calls.Read(options=options, flags=read_flags)
    return await read_response(request, await api.caller.call(jobs.STATUSES, call))


async def register(api: Api, request: Request, path_id: str = "") -> Reply:
    """PUT or POST /v1/jobs and /v1/job/:id."""
    raw, body = await _job_body(api, request, bodies.JobRegisterRequest)
    job = _named_job(raw, path_id, missing="Job ID hasn't been provided")
    if body.eval_priority and not 1 <= body.eval_priority <= 100:
        raise InvalidRequestError("Eval priority must be between 1 and 100 inclusively")
    call = calls.JobWrite(
        job=job,
        options=_job_options(api, request, job, body.namespace, body.region),
        submission=body.submission,
        enforce_index=body.job_modify_index if body.enforce_index else None,
        preserve_counts=body.preserve_counts,
        preserve_resources=body.preserve_resources,
        policy_override=body.policy_override,
        eval_priority=body.eval_priority,
        keep_extensions=has_nomads_types(request),
    )
    caller = api.in_region(call.options.region).caller
    return await write_response(request, await caller.call(jobs.REGISTER, call))


async def validate(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/validate/job."""
    raw, body = await _job_body(api, request, bodies.JobValidateRequest)
    job = raw["Job"]
    options = _job_options(api, request, job, body.namespace, body.region)
    caller = api.in_region(options.region).caller
    response = await caller.call(jobs.VALIDATE, calls.JobWrite(job=job, options=options))
    return await write_response(request, response, index_header=False)


async def job(api: Api, request: Request) -> Reply:
    """Everything below /v1/job/."""
    rest = raw_tail(request, 2)
    method = request.method
    if method == "GET" and "/" not in rest:
        return await _read(api, request, unquote(rest), "")
    name, _, last = rest.rpartition("/")
    if name and method == "GET" and last in _READS:
        return await _read(api, request, unquote(name), last)
    for suffix, by_method in _WRITES.items():
        if rest.endswith(suffix) and len(rest) > len(suffix):
            handler = by_method.get(method)
            if handler is None:
                return text_response(405, "Invalid method")
            return await handler(api, request, unquote(rest.removesuffix(suffix)))
    if name and last in _READS:
        return text_response(405, "Invalid method")
    if last == "tag" and name.count("/") >= 2:
        return await _tag(api, request, name)
    job_id = unquote(rest)
    if method == "GET":
        return await _read(api, request, job_id, "")
    if method in ("PUT", "POST"):
        return await register(api, request, job_id)
    if method == "DELETE":
        return await _stop(api, request, job_id)
    return text_response(405, "Invalid method")


async def _read(api: Api, request: Request, job_id: str, operation: str) -> Reply:
    method, switches, words = _READS[operation] if operation else (jobs.GET, (), ())
    options = query_options(api, request)
    read_flags = flags(request, switches=switches, words=words)
    if operation == "submission" and go_uint(read_flags.get("version", "")) is None:
        raise InvalidRequestError("Unable to parse job submission version parameter")
    if "diff_version" in read_flags and go_uint(read_flags["diff_version"]) is None:
        raise InvalidRequestError(
            f'error parsing diff_version: strconv.ParseUint: parsing "{read_flags["diff_version"]}": invalid syntax'
        )
    call = calls.Read(id=job_id, options=options, flags=read_flags)
    return await read_response(request, await api.caller.call(method, call))


async def _stop(api: Api, request: Request, job_id: str) -> Reply:
    query = request.query
    # Nomad's CLI always sends this, with 0 meaning the job's own value.
    priority = go_int(query.get("eval_priority") or "0", "eval_priority")
    if priority and not 1 <= priority <= 100:
        raise InvalidRequestError("Eval priority must be between 1 and 100 inclusively")
    call = calls.JobDeregister(
        job_id=job_id,
        options=write_options(api, request),
        purge=go_bool(query.get("purge", ""), "purge"),
        is_global=go_bool(query.get("global", ""), "global"),
        eval_priority=priority,
        no_shutdown_delay=go_bool(query.get("no_shutdown_delay", ""), "no_shutdown_delay"),
    )
    return await write_response(request, await api.caller.call(jobs.DEREGISTER, call))


async def _plan(api: Api, request: Request, job_id: str) -> Reply:
    raw, body = await _job_body(api, request, bodies.JobPlanRequest)
    planned = _named_job(
        raw, job_id, missing="Job must have a valid ID", other="Job ID does not match"
    )
    call = calls.JobWrite(
        job=planned,
        options=_job_options(api, request, planned, body.namespace, body.region),
        preserve_counts=body.preserve_counts,
        preserve_resources=body.preserve_resources,
        policy_override=body.policy_override,
        diff=body.diff,
        keep_extensions=has_nomads_types(request),
    )
    caller = api.in_region(call.options.region).caller
    return await write_response(request, await caller.call(jobs.PLAN, call))


async def graph(api: Api, request: Request) -> Reply:
    """GET /v1/jobs/graph, which Nomad does not have: which jobs wait for which; flags: job."""
    return await read(api, request, jobs.GRAPH, words=("job",))


async def _explain(api: Api, request: Request, job_id: str) -> Reply:
    """GET: the job that is registered (flags: nodes). PUT or POST: the one in the body. Nomad does not have it."""
    if request.method == "GET":
        call = calls.Read(
            id=job_id, options=query_options(api, request), flags=flags(request, words=("nodes",))
        )
        return await read_response(request, await api.caller.call(jobs.EXPLAIN, call))
    raw, body = await _job_body(api, request, bodies.JobPlanRequest)
    changed = _named_job(
        raw, job_id, missing="Job must have a valid ID", other="Job ID does not match"
    )
    options = _job_options(api, request, changed, body.namespace, body.region)
    write = calls.JobWrite(job=changed, options=options)
    caller = api.in_region(options.region).caller
    return await write_response(request, await caller.call(jobs.EXPLAIN_CHANGE, write))


async def _evaluate(api: Api, request: Request, job_id: str) -> Reply:
    body = await body_of(api, request, bodies.JobEvaluateRequest, optional=True)
    if body.job_id and body.job_id != job_id:
        raise InvalidRequestError("Job ID does not match")
    call = calls.JobEvaluate(
        job_id=job_id,
        options=write_options(api, request, body_namespace=body.namespace),
        force_reschedule=body.eval_options.force_reschedule,
    )
    return await write_response(request, await api.caller.call(jobs.EVALUATE, call))


async def _scale(api: Api, request: Request, job_id: str) -> Reply:
    body = await body_of(api, request, bodies.ScalingRequest)
    target = body.target or {}
    if target.get("Job", "") not in ("", job_id):
        raise InvalidRequestError("job ID in payload did not match URL")
    if body.job_modify_index < 0:
        raise InvalidRequestError("json: JobModifyIndex must not be negative")
    if not target.get("Group"):
        raise InvalidRequestError("missing task group name for scaling action: set Target.Group")
    call = calls.JobScale(
        job_id=job_id,
        group=target.get("Group", ""),
        options=write_options(api, request, body_namespace=body.namespace),
        count=body.count,
        message=body.message,
        error=body.error,
        meta=body.meta,
        policy_override=body.policy_override,
        enforce_index=body.job_modify_index or None,
    )
    return await write_response(request, await api.caller.call(jobs.SCALE, call))


async def _revert(api: Api, request: Request, job_id: str) -> Reply:
    body = await body_of(api, request, bodies.JobRevertRequest)
    if not body.job_id:
        raise InvalidRequestError("JobID must be specified")
    if body.job_id != job_id:
        raise InvalidRequestError("Job ID does not match")
    call = calls.JobRevert(
        job_id=job_id,
        version=body.job_version,
        options=write_options(api, request, body_namespace=body.namespace),
        tag_name=body.tagged_version,
        enforce_prior_version=body.enforce_prior_version,
    )
    response = await write_response(request, await api.caller.call(jobs.REVERT, call))
    # Unlike other writes, this returns query headers, without leader information.
    response.headers.update({"X-Nomad-Knownleader": "false", "X-Nomad-Lastcontact": "0"})
    return response


async def _rollback(api: Api, request: Request, job_id: str) -> Reply:
    body = await body_of(api, request, bodies.JobRollbackRequest, optional=True)
    call = calls.JobRollback(
        job_id=job_id,
        options=write_options(api, request, body_namespace=body.namespace),
        enforce_prior_version=body.enforce_prior_version,
    )
    return await write_response(request, await api.caller.call(jobs.ROLLBACK, call))


async def _stability(api: Api, request: Request, job_id: str) -> Reply:
    body = await body_of(api, request, bodies.JobStabilityRequest)
    if not body.job_id:
        raise InvalidRequestError("JobID must be specified")
    if body.job_id != job_id:
        raise InvalidRequestError("Job ID does not match")
    call = calls.JobStability(
        job_id=job_id,
        version=body.job_version,
        stable=body.stable,
        options=write_options(api, request, body_namespace=body.namespace),
    )
    return await write_response(request, await api.caller.call(jobs.STABILITY, call))


async def _tag(api: Api, request: Request, rest: str) -> Reply:
    """rest: the raw `<job>/versions/<tag>`. The job ID can contain slashes."""
    before, _, tag = rest.rpartition("/")
    job_id = before.removesuffix("/versions")
    if job_id == before or not tag:
        return text_response(404, "")
    job_id, tag = unquote(job_id), unquote(tag)
    if request.method not in ("PUT", "POST", "DELETE"):
        return text_response(405, "Invalid method")
    body = bodies.TagVersionRequest()
    if request.method != "DELETE":
        body = await body_of(api, request, bodies.TagVersionRequest)
    call = calls.JobTag(
        job_id=job_id,
        name=tag,
        options=write_options(api, request),
        version=None if body.latest else body.version,
        description=body.description,
        unset=request.method == "DELETE",
    )
    return await write_response(request, await api.caller.call(jobs.TAG, call), index_header=False)


def _put_or_post(handler: _JobHandler) -> dict[str, _JobHandler]:
    return {"PUT": handler, "POST": handler}


_WRITES: dict[str, dict[str, _JobHandler]] = {
    "/evaluate": _put_or_post(_evaluate),
    "/explain": {"GET": _explain, **_put_or_post(_explain)},
    "/plan": _put_or_post(_plan),
    "/scale": _put_or_post(_scale),
    "/revert": _put_or_post(_revert),
    "/rollback": _put_or_post(_rollback),
    "/stable": _put_or_post(_stability),
    "/periodic/force": _put_or_post(force),
    "/runs": {"GET": list_runs, **_put_or_post(submit)},
    "/runs/cancel": _put_or_post(cancel_all),
    "/runs/delete": _put_or_post(delete_all),
    "/dispatch": _put_or_post(dispatch),
    "/dispatch/payload": _put_or_post(dispatch_payload),
}


async def _job_body(
    api: Api, request: Request, kind: type[bodies.JobRegisterRequest | Any]
) -> tuple[dict[str, Any], Any]:
    """The body with its job left raw, and the rest of it as a struct."""
    raw = await raw_body(api, request, kind)
    if not raw.get("Job"):
        raise InvalidRequestError("Job must be specified")
    return raw, as_struct({k: v for k, v in raw.items() if k != "Job"}, kind)


def _named_job(
    raw: dict[str, Any], path_id: str, *, missing: str, other: str = "Job ID does not match name"
) -> dict[str, Any]:
    raw_job: dict[str, Any] = raw["Job"]
    job_id = raw_job.get("ID")
    if not job_id:
        raise InvalidRequestError(missing)
    if path_id and job_id != path_id:
        raise InvalidRequestError(other)
    return raw_job


def _job_options(
    api: Api, request: Request, raw_job: dict[str, Any], namespace: str, region: str
) -> WriteOptions:
    """Resolve the namespace and region, and set them on the job. Precedence: query, body, job, default.

    A job region of `global` means this agent's region.
    """
    job_region = str(raw_job.get("Region") or "")
    options = write_options(
        api,
        request,
        body_namespace=namespace or str(raw_job.get("Namespace") or ""),
        body_region=region or ("" if job_region == "global" else job_region),
    )
    raw_job["Namespace"] = options.namespace
    raw_job["Region"] = options.region or api.local.region
    return options


_job: Handler = job

ROUTES = [
    Route("GET", "/v1/jobs", list_jobs),
    Route("PUT POST", "/v1/jobs", register, fast_writes=True),
    Route("GET POST", "/v1/jobs/statuses", list_statuses),
    Route("PUT POST", "/v1/jobs/parse", parse),
    Route("GET", "/v1/jobs/graph", graph),
    Route("GET", "/v1/jobs/overview", reader(jobs.OVERVIEW)),
    Route("PUT POST", "/v1/validate/job", validate),
    StreamRoute("GET", "/v1/job/{id}/action", action),
    Route("*", "/v1/job/{rest:.+}", _job, fast_writes=True),
]
