"""The user's requests, each of which an exploration sends many times with a new ID."""

import asyncio
import functools
import re
from collections.abc import Awaitable, Callable, Iterable
from typing import NamedTuple

from nomadpy.chaos.experiment.ledger import WRITE, CommandError, run_command
from nomadpy.chaos.experiment.probe import Target, send_probe, session
from nomadpy.chaos.experiment.run import Settings
from nomadpy.chaos.probes import is_request, parse_request

_IDEMPOTENCY_KEY = re.compile(
    r"""idempoten[\w-]{0,20}[\\"' ]{0,4}[:=][\\"' ]{0,4}[\w.:-]{0,64}\$\{?CHAOS_ID""", re.IGNORECASE
)


class Request(NamedTuple):
    """send: takes the ID, and returns why the request failed or "". entry: the service that receives it, if known.

    takes_id: whether the ID can reach the application. has_key: whether it is also sent as an idempotency key.
    """

    name: str
    send: Callable[[int], Awaitable[str]]
    entry: str = ""
    is_write: bool = False
    takes_id: bool = True
    has_key: bool = False


def requests_of(
    settings: Settings, write: str, headers: Iterable[tuple[str, str]] = ()
) -> list[Request]:
    """Return the write, if there is one, and the probes. write: the value of -write. headers: those of -header."""
    requests = []
    if settings.ledger:
        name = "-write"
        texts = [write]
        if is_request(write):
            parsed = parse_request(write)
            name = _name(parsed.method, parsed.location)
            texts += map(": ".join, headers)
        entry = settings.criteria.services.get(WRITE, "")
        has_key = any(map(_IDEMPOTENCY_KEY.search, texts))
        requests.append(Request(name, settings.ledger.store, entry, is_write=True, has_key=has_key))
    for target in settings.targets:
        name = target.name if target.command else _name(target.method, target.url)
        if copies := sum(request.name.partition(" (")[0] == name for request in requests):
            name = f"{name} ({copies + 1})"
        # A script can read the variable without the command naming it.
        takes_id = bool(target.command) or target.with_id("") != target
        send = functools.partial(_send, target)
        requests.append(Request(name, send, target.service, takes_id=takes_id))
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
    async with session() as client:
        return await send_probe(client, target.with_id(str(request_id)))
