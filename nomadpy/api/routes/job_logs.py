"""/v1/jobs/logs: the merged logs of a job and its children, as JSON lines.

The job is a query parameter because /v1/job/shop/logs already means the job `shop/logs`.
"""

import msgspec
from aiohttp import web

from nomadpy.api.context import Api, StreamRoute
from nomadpy.api.request import go_bool, go_int, query_options
from nomadpy.api.routes.events import until_shutdown
from nomadpy.models.calls.job_logs import JobLogsRead
from nomadpy.rpc.methods import job_logs
from nomadpy.runtime.errors import NomadError

_HEADERS = {
    "Content-Type": "application/x-ndjson",
    "Cache-Control": "no-cache",
    "X-Content-Type-Options": "nosniff",
}


async def read(api: Api, request: web.Request) -> web.StreamResponse:
    """GET /v1/jobs/logs?job=&task=&alloc=&node=&grep=&since=&until=&follow=&tail=.

    An error after the response has begun is sent as a last line, {"Error": "..."}.
    """
    query = request.query
    call = JobLogsRead(
        job_id=query.get("job", ""),
        options=query_options(api, request),
        task=query.get("task", ""),
        alloc=query.get("alloc", ""),
        node=query.get("node", ""),
        grep=query.get("grep", ""),
        since=query.get("since", ""),
        until=query.get("until", ""),
        follow=go_bool(query.get("follow", ""), "follow"),
        tail=go_int(query.get("tail") or "0", "tail"),
    )
    async with api.caller.open(job_logs.READ, call) as stream:
        # A rejected request fails here, with its own status.
        chunk = await stream.receive()
        response = web.StreamResponse(headers=_HEADERS)
        await response.prepare(request)
        unfinished = b""
        try:
            async with until_shutdown(api):
                while chunk is not None:
                    lines, newline, unfinished = (unfinished + chunk).rpartition(b"\n")
                    await response.write(lines + newline)
                    chunk = await stream.receive()
        except NomadError as error:
            await response.write(msgspec.json.encode({"Error": error.message}) + b"\n")
    await response.write_eof()
    return response


ROUTES = [StreamRoute("GET", "/v1/jobs/logs", read)]
