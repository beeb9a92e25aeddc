"""/v1/openapi.json: the description of this version's API, from which clients can be generated."""

from nomadpy.api.context import Api, Route
from nomadpy.api.messages import Reply, Request
from nomadpy.api.response import JSON, accepts_gzip
from nomadpy.api.ui import BUILT, Files
from nomadpy.runtime.errors import NotFoundError

_CHECKOUT = BUILT.parents[2]
# A wheel has the document in its manual.
_files = Files((_CHECKOUT if (_CHECKOUT / "ARCHITECTURE.md").exists() else BUILT) / "docs")


async def _document(_api: Api, request: Request) -> Reply:
    contents = await _files.read("openapi.json")
    if contents is None:
        raise NotFoundError(
            "this agent was installed without its manual; use docs/openapi.json from the source"
        )
    plain, compressed = contents
    headers = {"Content-Type": JSON, "Vary": "Accept-Encoding"}
    if accepts_gzip(request):
        return Reply(200, headers | {"Content-Encoding": "gzip"}, compressed)
    return Reply(200, headers, plain)


ROUTES = [Route("GET", "/v1/openapi.json", _document)]
