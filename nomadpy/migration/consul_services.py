"""Report the services in a Consul catalog that no job registers, because they disappear with Consul."""

from collections.abc import Iterator
from typing import Any
from urllib.parse import quote

import msgspec

from nomadpy.api_client.client import Client
from nomadpy.migration.copying import Outcome

KIND = "service"
_JOB_PREFIX = "_nomad"
"""Starts the ID of every service that Nomad or nomadpy registers."""
_ADVICE = (
    "register it as an external service, with `consul services register` or /v1/catalog/register"
)


class _Instance(msgspec.Struct):
    id: str = msgspec.field(name="ServiceID")
    node: str = msgspec.field(name="Node")


class _UnreadableError(Exception):
    """Consul did not return a part of its catalog."""


def report_external(consul: Client, token: str) -> Iterator[Outcome]:
    """Yield a skipped row for each such service. Raises CliError if Consul does not respond."""
    try:
        for name in sorted(_read(consul, token, "services", dict[str, Any]).keys() - {"consul"}):
            instances = _read(consul, token, f"service/{quote(name, safe='')}", list[_Instance])
            if nodes := {
                instance.node for instance in instances if not instance.id.startswith(_JOB_PREFIX)
            }:
                note = f"no job registers it on {', '.join(sorted(nodes))}: {_ADVICE}"
                yield Outcome(KIND, "", name, "skipped", [note])
    except _UnreadableError as error:
        note = f"cannot check for services that no job registers: {error}"
        yield Outcome(KIND, "", "*", "skipped", [note])


def _read[T](consul: Client, token: str, path: str, shape: type[T]) -> T:
    headers = {"X-Consul-Token": token} if token else None
    response = consul.raw("GET", f"/v1/catalog/{path}", headers=headers)
    if (
        response.status == 403
        or response.headers.get("x-consul-results-filtered-by-acls") == "true"
    ):
        raise _UnreadableError("set CONSUL_HTTP_TOKEN to a token that can read the whole catalog")
    if response.status != 200:
        raise _UnreadableError(f"Consul returned status {response.status}")
    try:
        return msgspec.json.decode(response.body, type=shape)
    except (msgspec.DecodeError, RecursionError) as error:
        raise _UnreadableError("Consul returned an invalid response") from error
