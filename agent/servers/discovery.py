"""Find servers with the queries in `retry_join`: `exec=COMMAND` and `provider=aws KEY=VALUE...`.

A query can contain credentials, so no message quotes one.
"""

import asyncio
import os
import re
import shlex
from collections.abc import Iterable

from nomadpy.config.addresses import is_ip, split_host_port
from nomadpy.config.model import Config
from nomadpy.runtime import programs
from nomadpy.runtime.errors import ConfigError
from nomadpy.runtime.printable import one_line

TIMEOUT_S = 30.0
MAX_ADDRESSES = 64
MAX_OUTPUT_BYTES = 1 << 20
_MAX_ERROR_LENGTH = 200
_EXEC = "exec="
_HOST_NAME = re.compile(r"[\w.-]{1,253}", re.ASCII)
_AWS_KEYS = (
    *("provider", "tag_key", "tag_value", "region", "addr_type", "service", "endpoint"),
    *("access_key_id", "secret_access_key", "session_token"),
)
_ADDRESS_TYPES = ("private_v4", "public_v4", "public_v6")


class DiscoveryError(Exception):
    """A query is invalid, failed, or found no server."""


def is_query(entry: str) -> bool:
    """Whether an entry is not a plain address."""
    return "=" in entry


def is_supported(query: str) -> bool:
    """Whether a query is worth running."""
    return is_query(query) and not syntax_errors([query])


def queries(config: Config) -> list[str]:
    """Return the queries that an agent runs. A client in a server's process needs none of its own."""
    if config.server.enabled:
        join = config.server.server_join
        return list(filter(is_query, [*join.retry_join, *join.start_join]))
    return list(filter(is_query, config.client.server_join.retry_join))


def problems(config: Config) -> list[str]:
    """Return a warning for each query that can never find a server. This runs none."""
    warnings = []
    if any(map(is_query, config.client.servers)):
        warnings.append("Cloud auto-join and exec= work only in retry_join, not in client.servers")
    return warnings + [
        f"An entry of retry_join has no effect: {error}" for error in syntax_errors(queries(config))
    ]


def syntax_errors(entries: Iterable[str]) -> list[str]:
    """Return the error of each invalid query among the entries. This runs none."""
    errors = []
    for query in filter(is_query, entries):
        try:
            _parse(query)
        except DiscoveryError as error:
            errors.append(str(error))
    return errors


async def look_up(query: str) -> list[str]:
    """Return at least one host, each with an optional port. Raises DiscoveryError."""
    parsed = _parse(query)
    if isinstance(parsed, list):
        source, addresses = f"`{os.path.basename(parsed[0])}`", await _run(parsed)
    else:
        from nomadpy.agent.servers import ec2

        source = "provider=aws"
        try:
            addresses = await asyncio.to_thread(ec2.tagged_addresses, parsed, MAX_ADDRESSES)
        except OSError as error:
            raise DiscoveryError(f"{source} failed: {error}") from error
    if not addresses:
        raise DiscoveryError(f"{source} found no servers")
    if not all(map(_is_address, addresses)):
        raise DiscoveryError(f"{source} must return only addresses, separated by whitespace")
    return addresses


def _is_address(text: str) -> bool:
    try:
        host, _ = split_host_port(text)
    except ConfigError:
        return False
    return is_ip(host) or bool(_HOST_NAME.fullmatch(host))


def _parse(query: str) -> list[str] | dict[str, str]:
    """Return the command to run, or the arguments of provider=aws."""
    try:
        words = shlex.split(query.removeprefix(_EXEC))
    except ValueError as error:
        raise DiscoveryError("the query has an unclosed quote or escape") from error
    if query.startswith(_EXEC):
        if not words or "\0" in query:
            raise DiscoveryError("exec= requires a command")
        return words
    arguments = {key: value for key, _, value in (word.partition("=") for word in words)}
    if arguments.get("provider") != "aws" or arguments.get("service", "ec2") != "ec2":
        raise DiscoveryError(
            "cloud auto-join supports only EC2 instances, with provider=aws; use exec= for anything else"
        )
    if not arguments.keys() <= set(_AWS_KEYS):
        raise DiscoveryError(f"provider=aws accepts only {', '.join(_AWS_KEYS[1:])}")
    if not (arguments.get("tag_key") and arguments.get("tag_value")):
        raise DiscoveryError("provider=aws requires tag_key and tag_value")
    if arguments.setdefault("addr_type", _ADDRESS_TYPES[0]) not in _ADDRESS_TYPES:
        raise DiscoveryError(f"addr_type must be one of {', '.join(_ADDRESS_TYPES)}")
    return arguments


async def _run(command: list[str]) -> list[str]:
    name = os.path.basename(command[0])
    try:
        done = await programs.run_async(
            command, TIMEOUT_S, max_bytes=MAX_OUTPUT_BYTES, start_new_session=True
        )
    except TimeoutError as error:
        raise DiscoveryError(f"`{name}` timed out after {TIMEOUT_S:g} s") from error
    except OSError as error:
        raise DiscoveryError(f"cannot run `{name}`: {error.strerror}") from error
    if done.returncode:
        reason = one_line(done.stderr.strip()[-_MAX_ERROR_LENGTH:])
        raise DiscoveryError(
            f"`{name}` exited with {done.returncode}: {reason or 'no error output'}"
        )
    return done.stdout.removeprefix("\ufeff").split(maxsplit=MAX_ADDRESSES)[:MAX_ADDRESSES]
