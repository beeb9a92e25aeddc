"""/v1/jobs/parse: convert an HCL job file to JSON."""

import asyncio
from functools import cache
from typing import TYPE_CHECKING, Any

from nomadpy.api import bodies
from nomadpy.api.context import Api
from nomadpy.api.messages import Reply, Request
from nomadpy.api.request import body_of, require
from nomadpy.api.response import json_response
from nomadpy.hcl.diagnostics import HclError, NamedText
from nomadpy.models.envelope import DEFAULT_NAMESPACE
from nomadpy.runtime.entropy import SystemEntropy
from nomadpy.runtime.errors import InvalidRequestError

if TYPE_CHECKING:
    from nomadpy.hcl.functions.signature import Function

_FILE = "input.hcl"
"""The file name in errors about the job file or its variables."""


async def parse(api: Api, request: Request) -> Reply:
    """PUT or POST /v1/jobs/parse. Parsing runs in a worker thread, within the limits of nomadpy/hcl/budget.py."""
    namespace = request.query.get("namespace") or DEFAULT_NAMESPACE
    await require(api, request, "namespace:parse-job", "namespace:submit-job", place=namespace)
    body = await body_of(api, request, bodies.JobsParseRequest)
    if not body.job_hcl.strip():
        raise InvalidRequestError("Job spec is empty")
    return await json_response(request, await asyncio.to_thread(parsed, body))


def parsed(body: bodies.JobsParseRequest) -> dict[str, Any]:
    """Return the job of the request. Raises InvalidRequestError."""
    # Most agents never parse a job, because the CLI does.
    from nomadpy.jobspec.hcl.canonical import canonical
    from nomadpy.jobspec.hcl.job import parse_job

    variables = [NamedText(_FILE, body.variables)] if body.variables else []
    try:
        job = parse_job(NamedText(_FILE, body.job_hcl), _functions(), files=variables, strict=False)
    except HclError as error:
        raise InvalidRequestError(f"Failed to parse job: {error.brief()}") from error
    return canonical(job) if body.canonicalize else job


@cache
def _functions() -> dict[str, Function]:
    from nomadpy.hcl.functions.library import library

    entropy = SystemEntropy()
    return library(entropy.uuid, entropy.token_bytes)
