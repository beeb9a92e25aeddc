"""The user's requests, each of which an exploration sends many times with a new ID."""

import asyncio
import functools
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from msgspec.structs import replace

from nomadpy.chaos.experiment.ledger import WRITE, CommandError, run_command
from nomadpy.chaos.experiment.probe import Target, send_probe, session
from nomadpy.chaos.experiment.run import Settings
from nomadpy.chaos.probes import is_request, parse_request


class Request(NamedTuple):
    """send: takes the ID, and returns why the request failed or "". entry: the service that receives it, if known."""

    name: str
    send: Callable[[int], Awaitable[str]]
    entry: str = ""
    is_write: bool = False


def requests_of(settings: Settings, write: str) -> list[Request]:
    """Return the write, if there is one, and the probes. write: the value of -write."""
    requests = []
    if settings.ledger:
        name = "-write"
        if is_request(write):
            parsed = parse_request(write)
            name = _name(parsed.method, parsed.location)
        entry = settings.criteria.services.get(WRITE, "")
        requests.append(Request(name, settings.ledger.store, entry, is_write=True))
    for target in settings.targets:
        name = target.name if target.command else _name(target.method, target.url)
        if copies := sum(request.name.partition(" (")[0] == name for request in requests):
            name = f"{name} ({copies + 1})"
        requests.append(Request(name, functools.partial(_send, target), target.service))
    return requests


def _name(method: str, location: str) -> str:
    """A preview's host name is random, and a query may be secret."""
    path = location if location.startswith("/") else "/" + "".join(location.split("/", 3)[3:])
    return f"{method} {path.partition('?')[0]}"


async def _send(target: Target, request_id: int) -> str:
    if target.command:
        try:
            async with asyncio.timeout(target.timeout_s):
                variables = {"CHAOS_ID": str(request_id)}
                await run_command(target.command, variables, quiet=True, capture=False)
        except (CommandError, TimeoutError) as error:
            return str(error) or "timeout"
        return ""

    def with_id(text: str) -> str:
        return text.replace("$CHAOS_ID", str(request_id))

    expected = tuple(map(with_id, target.expected))
    target = replace(target, url=with_id(target.url), body=with_id(target.body), expected=expected)
    async with session() as client:
        return await send_probe(client, target)
