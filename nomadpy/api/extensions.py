"""Find the extension fields that an update omits because its sender may not know them.

Nomad's Go SDK decodes an object into Nomad's types and writes it back without our fields, so the server keeps those.
"""

import asyncio
from collections.abc import Mapping
from typing import Any

import msgspec

from nomadpy.api.context import Api
from nomadpy.api.messages import Request
from nomadpy.api.request import LARGE_BODY_BYTES, as_struct, body_bytes
from nomadpy.jobspec.parsing.decode import decode, load_json
from nomadpy.runtime.errors import InvalidRequestError

_NOMAD_USER_AGENTS = ("Go-http-client/", "nomadpy-migrate")
"""Nomad's Go SDK, which its CLI and Terraform provider use, and our copy of a Nomad cluster."""


async def body_and_omissions[T: msgspec.Struct](
    api: Api, request: Request, kind: type[T], extensions: Mapping[str, str]
) -> tuple[T, tuple[str, ...]]:
    """Return the body, and the extensions that keep their stored values. Raises InvalidRequestError.

    extensions: the dotted JSON path of each field, by its Python name. A null is not an omission.
    """
    data = await body_bytes(api, request)
    paths = extensions if has_nomads_types(request) else {}

    def parse() -> tuple[T, tuple[str, ...]]:
        raw = load_json(data if data.strip() else b"")
        body = as_struct(decode(raw, kind), kind)
        return body, tuple(name for name, path in paths.items() if not _has(raw, path.split(".")))

    try:
        return await asyncio.to_thread(parse) if len(data) > LARGE_BODY_BYTES else parse()
    except RecursionError as cause:
        raise InvalidRequestError("the request body's JSON is nested too deeply") from cause


def has_nomads_types(request: Request) -> bool:
    """Whether the sender cannot express our fields. Every other client removes a field by omitting it."""
    return request.headers.get("User-Agent", "").startswith(_NOMAD_USER_AGENTS)


def _has(value: Any, path: list[str]) -> bool:
    """Whether the path exists, in any item of a list. As in Go, keys ignore case."""
    if not path:
        return True
    if isinstance(value, list):
        return any(_has(item, path) for item in value)
    return isinstance(value, dict) and any(
        key.lower() == path[0].lower() and _has(item, path[1:]) for key, item in value.items()
    )
