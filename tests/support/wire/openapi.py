"""Generate the OpenAPI 3.1 document from the route table, the access matrix and the API structs."""

import importlib
import inspect
import json
import pkgutil
import re
from typing import Any

import msgspec

import nomadpy.models
from nomadpy.api import bodies
from tests.support.api.access_table import ANY, OPEN, ROWS, UNTESTED_ROUTES
from tests.support.wire.route_table import MISSING, RouteFacts, read_routes, same_shape, served_by

JSON = "application/json"
TEXT = "text/plain"
Schema = dict[str, Any]

_TYPES: dict[str, Schema] = {
    "string": {"type": "string"},
    "int": {"type": "integer", "format": "int64"},
    "bool": {"type": "boolean"},
    "json": {},
}
_CONTENT = {
    "bytes": "application/octet-stream",
    "gzip": "application/x-gzip",
    "text": TEXT,
    "html": "text/html",
    "stream": "*/*",
    "ndjson": "*/*",
}
"""Non-JSON responses."""
_FILE: Schema = {"type": "string", "format": "binary"}
_RUN_FORM: Schema = {
    "type": "object",
    "description": "Each `input` is a file for the task's input directory. Other fields are the job's metadata.",
    "properties": {
        **dict.fromkeys(("Count", "Retries", "Priority", "CPU", "MemoryMB"), _TYPES["int"]),
        "TimeLimit": {"type": "string", "description": "A duration, such as `10m`."},
        "StartWithin": {"type": "string", "description": "A duration, such as `90s`."},
        "NotBefore": {"type": "string", "description": "A time, such as `2030-01-31T09:00:00Z`."},
        "Payload": {"type": "string", "description": "In Base64."},
        "InputsFrom": {
            "type": "string",
            "description": "`[NAME=]RUN[:OUTPUT]`, or a JSON array of RunOutput.",
        },
        "input": {"type": "array", "items": _FILE},
    },
    "additionalProperties": True,
}
_IDEMPOTENCY_KEY: Schema = {
    "name": "Idempotency-Key",
    "in": "header",
    "schema": _TYPES["string"],
    "description": "Repeating a request with the same key returns the original run.",
}

READ = {
    "region": ("string", "The region to send the request to."),
    "namespace": ("string", "`default` unless given; `*` is all that the caller may see."),
    "stale": ("bool", "Let any server answer, possibly with stale data."),
    "index": ("int", "Block until the result is newer than this X-Nomad-Index."),
    "wait": ("string", "The maximum time to block, such as `30s`. Defaults to 5 minutes."),
    "prefix": ("string", "Return only objects whose ID or name starts with this."),
    "filter": ("string", "Return only objects that match this expression."),
    "per_page": ("int", "The maximum number of results."),
    "next_token": ("string", "The previous page's X-Nomad-Nexttoken."),
    "reverse": ("bool", "Reverse the order."),
}
WRITE = {
    "region": READ["region"],
    "namespace": ("string", "`default` unless given."),
    "idempotency_token": ("string", "Makes retries of the same write safe."),
}
_GROUPS = {
    "Q": [f"read_{name}" for name in ("region", "namespace", "stale", "index", "wait")],
    "P": [f"read_{name}" for name in ("filter", "per_page", "next_token", "reverse")],
    "W": [f"write_{name}" for name in WRITE],
    **{name: [f"read_{name}"] for name in READ},
}
"""The shared parameters for each abbreviation in the table."""
_HEADERS = {
    "X-Nomad-Index": "The `index` for the next blocking query.",
    "X-Nomad-Lastcontact": "Milliseconds since the server heard from the leader.",
    "X-Nomad-Knownleader": "Whether there is a leader.",
    "X-Nomad-Nexttoken": "The `next_token` for the next page. Absent on the last page.",
}
_EXTRA_RESPONSES: dict[tuple[str, str], dict[str, tuple[str, str]]] = {
    ("GET", "/v1/volumes"): {"404": ("-", "Unknown type.")},
    ("GET", "/v1/plugins"): {"404": ("-", "Unknown type.")},
    ("PUT", "/v1/var/{path}"): {"409": ("-", "The current variable, as JSON.")},
    ("DELETE", "/v1/var/{path}"): {"409": ("-", "The current variable, as JSON.")},
    ("GET", "/v1/operator/autopilot/health"): {"429": ("OperatorHealthReply", "Not healthy.")},
}
"""Responses with route-specific statuses."""


def structs() -> dict[str, type[msgspec.Struct]]:
    """Return the API structs by name."""
    modules = [
        importlib.import_module(info.name) for info in _models() if ".calls." not in info.name
    ]
    return {
        name: kind
        for module in (*modules, bodies)
        for name, kind in vars(module).items()
        if inspect.isclass(kind)
        and issubclass(kind, msgspec.Struct)
        and kind.__module__ == module.__name__
    }


def _models() -> list[pkgutil.ModuleInfo]:
    return list(pkgutil.walk_packages(nomadpy.models.__path__, "nomadpy.models."))


def schema_of(text: str, known: dict[str, type[msgspec.Struct]]) -> Schema:
    """Return the schema for a type in the table's notation."""
    if text.endswith("|null"):
        return {"anyOf": [schema_of(text.removesuffix("|null"), known), {"type": "null"}]}
    if text.startswith("{"):
        fields = [field.split(":", 1) for field in text.rstrip("+")[1:-1].split(",")]
        schema = {"type": "object", "properties": {n: schema_of(kind, known) for n, kind in fields}}
        return {**schema, "additionalProperties": True} if text.endswith("+") else schema
    if text.startswith("[]"):
        return {"type": "array", "items": schema_of(text[2:], known)}
    if text.startswith("map[]"):
        return {"type": "object", "additionalProperties": schema_of(text[5:], known)}
    if text in _TYPES:
        return dict(_TYPES[text])
    return {"$ref": f"#/components/schemas/{known[text].__name__}"}


def components(facts: list[RouteFacts]) -> dict[str, Schema]:
    """Return the schemas of all structs that the routes use, including nested ones."""
    known = structs()
    extra = [reply for by_status in _EXTRA_RESPONSES.values() for reply, _ in by_status.values()]
    texts = [
        *(route.body for route in facts),
        *(route.reply for route in facts),
        *extra,
        "RunOutput",
    ]
    names = sorted({name for text in texts for name in re.findall(r"\w+", text)} & known.keys())
    _, schemas = msgspec.json.schema_components(
        [known[name] for name in names], ref_template="#/components/schemas/{name}"
    )
    for schema in schemas.values():
        if "description" in schema:  # Python 3.13 dedents docstrings, and older versions do not.
            schema["description"] = inspect.cleandoc(schema["description"])
    # The API replaces this field with files, so it is not part of the stored request.
    schemas["RunRequest"]["properties"]["InputsFrom"] = schema_of("[]RunOutput", known)
    # In a generated TypeScript client, this name would hide the type of uploads and downloads.
    schemas["ImageBlob"] = schemas.pop("Blob")
    schemas = json.loads(json.dumps(schemas).replace('/schemas/Blob"', '/schemas/ImageBlob"'))
    return {name: _short(schemas[name]) for name in sorted(schemas)}


def _short(schema: Any) -> Any:
    """Strip defaults, and titles that repeat the name."""
    if isinstance(schema, list):
        return [_short(item) for item in schema]
    if not isinstance(schema, dict):
        return schema
    if schema.get("contentEncoding") == "base64":
        schema = {"type": "string", "contentEncoding": "base64"}
    dropped = (
        ("default", "required")
        if "required" not in schema or not schema["required"]
        else ("default",)
    )
    if schema.get("type") == "integer":
        schema = {"format": "int64", **schema}
    return {
        key: {name: _field(name, field) for name, field in value.items()}
        if key == "properties"
        else _short(value)
        for key, value in schema.items()
        if key not in dropped and not (key == "title" and schema.get("type") == "object")
    }


_NEEDS = {
    "/v1/event/stream": "read access to the requested topics",
    "/v1/executor/stream": "the workload identity of an executor",
    "/v1/executor/update": "the workload identity of an executor",
    "/v1/executor/message": "the workload identity of an executor",
    "/v1/search": "read access to the results",
    "/v1/search/fuzzy": "read access to the results",
    "/v1/client/allocation/{alloc}/exec": "`alloc-exec`",
    "/v1/job/{job}/action": "`alloc-exec`",
    "/v1/scaling/policies": "`list-scaling-policies`, or `list-jobs` and `read-job`",
    "/v1/scaling/policy/{id}": "`read-scaling-policy`, or `list-jobs` and `read-job`",
    "/v1/acl/token/onetime": "a token",
}
"""Overrides for routes where the matrix covers only one example."""


def _field(name: str, schema: Schema) -> Schema:
    """A field of a struct; indexes are never negative."""
    result: Schema = _short(schema)
    return {**result, "minimum": 0} if name.endswith("Index") and "type" in result else result


def needs_of(method: str, path: str) -> str:
    """Describe the route's required capabilities."""
    if path in _NEEDS:
        return _NEEDS[path]
    requirements = [
        row.needs
        for row in ROWS
        if same_shape(path, row.path) and served_by(method, row.path) is served_by(method, path)
        if method in row.methods.split()
    ] or [
        row.needs
        for row in ROWS
        if same_shape(path, row.path) and served_by(method, row.path) is served_by(method, path)
    ]
    if not requirements:
        assert (
            any(same_shape(path, skipped) or path in skipped for skipped in UNTESTED_ROUTES)
            or path == "/ui/{path}"
        )
        return "none"
    if requirements[0] in (OPEN, ANY):
        return "none"
    parts = [
        " or ".join(f"`{capability.removeprefix('namespace:')}`" for capability in part.split("|"))
        for part in requirements[0].split("&")
    ]
    return (
        " and ".join(parts)
        .replace("`management`", "management")
        .replace("`*`", "any capability in it")
    )


def documented() -> list[tuple[str, RouteFacts]]:
    """Return the documented operations. POST is an alias of PUT, and is omitted where both are served. So is a download's HEAD."""
    return [
        (method, facts)
        for facts in read_routes()
        for method in facts.methods
        if facts.path not in MISSING and not (method == "POST" and "PUT" in facts.methods)
        if not (method == "HEAD" and facts.reply == "file")
    ]


def openapi() -> dict[str, Any]:
    """The whole document."""
    known, paths = structs(), {}
    for method, facts in documented():
        paths.setdefault(facts.path, {})[method.lower()] = _operation(method, facts, known)
    # Many generators use only one media type of an operation, so the form gets the other method.
    runs = paths["/v1/job/{job}/runs"]
    runs["post"] = runs["put"] | {
        "operationId": "post_job_by_job_runs",
        "summary": "Start a run with input files, and optionally wait for its result",
        "requestBody": {
            "required": True,
            "content": {"multipart/form-data": {"schema": _RUN_FORM}},
        },
    }
    shared = {f"read_{name}": _parameter(name, *field) for name, field in READ.items()} | {
        f"write_{name}": _parameter(name, *field) for name, field in WRITE.items()
    }
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "nomadpy",
            "version": "1",
            "description": "nomadpy's Nomad-compatible HTTP API. See docs/reference/api.md for the conventions that all routes share.",
        },
        "servers": [{"url": "http://127.0.0.1:4646"}],
        "security": [{}, {"token": []}, {"bearer": []}],
        "paths": paths,
        "components": {
            "securitySchemes": {
                "token": {"type": "apiKey", "in": "header", "name": "X-Nomad-Token"},
                "bearer": {"type": "http", "scheme": "bearer"},
            },
            "parameters": shared,
            "headers": {
                name: {"description": text, "schema": {"type": "string"}}
                for name, text in _HEADERS.items()
            },
            "responses": {
                "Error": {
                    "description": "A plain-text error message",
                    "content": {TEXT: {"schema": {"type": "string"}}},
                }
            },
            "schemas": components([facts for _, facts in documented()]),
        },
    }


def _operation(method: str, facts: RouteFacts, known: dict[str, type[msgspec.Struct]]) -> Schema:
    own = [parameter for parameter in facts.query if parameter not in _GROUPS]
    parameters = [
        {"name": name, "in": "path", "required": True, "schema": {"type": "string"}}
        for name in re.findall(r"\{(\w+)\}", facts.path)
    ]
    shared = [name for word in facts.query for name in _GROUPS.get(word, ())]
    parameters += [{"$ref": f"#/components/parameters/{name}"} for name in shared]
    for parameter in own:
        name, _, kind = parameter.rstrip("!").partition(":")
        parameters.append(_parameter(name, kind or "string", "", required=parameter.endswith("!")))
    if method == "PUT" and facts.path in ("/v1/job/{job}/runs", "/v1/run/{id}/retry"):
        parameters.append(_IDEMPOTENCY_KEY)
    operation: Schema = {
        "operationId": _identifier(method, facts.path),
        "summary": facts.what,
        "description": f"Needs {needs_of(method, facts.path)}.",
        "parameters": parameters,
        "responses": _responses(method, facts, known),
    }
    if (facts.body != "-" and method not in ("GET", "DELETE")) or facts.body == "EvalDeleteRequest":
        operation["requestBody"] = _body(facts.body, known)
    return operation


def _responses(method: str, facts: RouteFacts, known: dict[str, type[msgspec.Struct]]) -> Schema:
    responses: Schema = {}
    if facts.reply == "websocket":
        responses["101"] = {"description": "A websocket"}
    elif facts.reply == "204":
        responses["204"] = {"description": "Done"}
    elif facts.reply not in ("refused", "missing"):
        responses["200"] = _success_response(facts.reply, known)
        if "Q" in facts.query and method == "GET":
            responses["200"]["headers"] = {
                name: {"$ref": f"#/components/headers/{name}"}
                for name in _HEADERS
                if name != "X-Nomad-Nexttoken" or "P" in facts.query
            }
    for status, (reply, text) in _EXTRA_RESPONSES.get((method, facts.path), {}).items():
        responses[status] = {**_success_response(reply, known), "description": text}
    responses["default"] = {"$ref": "#/components/responses/Error"}
    return responses


def _success_response(reply: str, known: dict[str, type[msgspec.Struct]]) -> Schema:
    if reply == "-":
        return {"description": "Done"}
    if reply == "file":
        return {"description": "The file", "content": {_CONTENT["bytes"]: {"schema": _FILE}}}
    if (kinds := reply.split("|"))[0] in _CONTENT:
        return {"description": "The data", "content": {_CONTENT[kind]: {} for kind in kinds}}
    return {"description": "The answer", "content": {JSON: {"schema": schema_of(reply, known)}}}


def _body(body: str, known: dict[str, type[msgspec.Struct]]) -> Schema:
    if body == "bytes":
        return {"required": True, "content": {"application/octet-stream": {}}}
    content = {JSON: {"schema": schema_of(body.rstrip("?"), known)}}
    return {"required": not body.endswith("?"), "content": content}


def _parameter(name: str, kind: str, text: str, *, required: bool = False) -> Schema:
    parameter: Schema = {"name": name, "in": "query", "schema": dict(_TYPES[kind])}
    if text:
        parameter["description"] = text
    if required:
        parameter["required"] = True
    return parameter


def _identifier(method: str, path: str) -> str:
    words = re.findall(r"[a-z]+", path.removeprefix("/v1").replace("{", "by {"))
    return "_".join([method.lower(), *words])


def strict(document: dict[str, Any]) -> dict[str, Any]:
    """Return the document with additional properties forbidden, for validating responses."""
    if isinstance(document, list):
        return [strict(item) for item in document]
    if not isinstance(document, dict):
        return document
    result = {key: strict(value) for key, value in document.items()}
    if result.get("type") == "object" and isinstance(result.get("properties"), dict):
        result.setdefault("additionalProperties", False)
    return result


def operation_for(method: str, path: str) -> tuple[str, str]:
    """Return the documented path template and method for a request."""
    for route, facts in documented():
        same = method == route or (method == "POST" and route == "PUT")
        same = same and same_shape(facts.path, path)
        if same and served_by(method, path) is served_by(method, facts.path):
            return facts.path, route
    raise LookupError(f"{method} {path} is in no line of routes.tsv")
