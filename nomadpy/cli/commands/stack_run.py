"""The `stack run` command, which runs a one-off command in a new container of a service."""

import contextlib
import json
import os
import shlex
import signal
import sys

from nomadpy.api_client.errors import UsageError
from nomadpy.cli.commands.alloc.exec import _TERMINAL_FLAGS, _connect
from nomadpy.cli.core.command import Call, command
from nomadpy.cli.core.flags import Flag, many, text
from nomadpy.models.allocations.attach import ATTACH_COMMAND
from nomadpy.stacks.one_off import Overrides, Service
from nomadpy.stacks.operations.services import (
    NoServiceError,
    find_service,
    plan_one_off,
    running_one_off,
)


@command(
    "stack run [options] <stack> <service> [<command>] [<args>...]",
    "Run a one-off command in a new container with a deployed service's image, environment, secrets, "
    "network and mounts, and exit with that command's exit code. The service does not have to be running. "
    "In the project's directory, it can also be one that is not deployed, such as a service in a profile.\n\n"
    "The container gets no traffic, and is removed when the command exits or you disconnect. "
    "Put flags before the service name. Everything after it is the command.",
    flags=(
        text("entrypoint", "Replace the entrypoint and the default command.", "command"),
        many(
            "env",
            "Set an environment variable, or copy yours if there is no value. Can be repeated.",
            "key=value",
        ),
        Flag("read-only", "Mount the service's volumes and host paths read-only."),
        Flag("share-volumes", "Mount the volumes writable even while the service is using them."),
        text("user", "Run the command as this user.", "user"),
        text("workdir", "Run the command in this directory.", "path"),
        *_TERMINAL_FLAGS,
    ),
    operands=(2, None),
    flags_end_after=2,
    examples=(
        "nomadpy stack run shop web ./manage.py migrate",
        "nomadpy stack run -read-only -entrypoint sh shop db",
    ),
)
def run(call: Call) -> int:
    """Run a one-off command. Only its own output goes to stdout."""
    client, overrides = call.client, _overrides(call)
    shares = call.options.on("share-volumes")
    previous = signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        with contextlib.ExitStack() as cleanup:
            with contextlib.redirect_stdout(sys.stderr):
                service = cleanup.enter_context(_service(call))
            job = plan_one_off(client, service, overrides, share_volumes=shares)
            alloc_id = cleanup.enter_context(running_one_off(client, job))
            query = {"task": service.task["Name"], "command": json.dumps(ATTACH_COMMAND)}
            path = f"/v1/client/allocation/{alloc_id}/exec"
            return _connect(call, path, {"namespace": job["Namespace"], **query})
    finally:
        signal.signal(signal.SIGTERM, previous)


def _service(call: Call) -> contextlib.AbstractContextManager[Service]:
    """Return the deployed service, or else the one in the current directory's project."""
    stack, name = call.operands[:2]
    try:
        return contextlib.nullcontext(find_service(call.client, stack, name))
    except NoServiceError as error:
        from nomadpy.stacks.operations.undeployed import local_sources, undeployed_service

        sources = local_sources(call.client, stack, name)
        if sources is None:
            raise NoServiceError(
                f"{error} For a service in a profile, run this in the project's directory."
            ) from error
    is_allowed = call.options.on("read-only") or call.options.on("share-volumes")
    return undeployed_service(call.client, sources, name, check_writers=not is_allowed)


def _overrides(call: Call) -> Overrides:
    options, env = call.options, {}
    if options.on("read-only") and options.on("share-volumes"):
        raise UsageError("-read-only and -share-volumes are mutually exclusive")
    for entry in options.many("env"):
        name, has_value, value = entry.partition("=")
        if not name or not (has_value or name in os.environ):
            raise UsageError(f'-env needs KEY=VALUE or a variable that is set, not "{name}"')
        env[name] = value if has_value else os.environ[name]
    try:
        entrypoint = shlex.split(options.text("entrypoint"))
    except ValueError as error:
        raise UsageError(f"Invalid -entrypoint: {error}") from error
    return Overrides(
        call.operands[2:],
        env,
        entrypoint if "entrypoint" in options.given else None,
        options.text("user"),
        options.text("workdir"),
        tty=bool(options.given.get("t", sys.stdin.isatty() and sys.stdout.isatty())),
        stdin=bool(options.given.get("i", True)),
        read_only=options.on("read-only"),
    )
