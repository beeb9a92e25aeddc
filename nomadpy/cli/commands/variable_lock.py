"""The `var lock` command, which holds a variable's lock while a command runs and stops the command if the lock is lost.

The lease is measured from before the renewal request is sent, so this process never assumes that it holds the lock for
longer than the servers do. If the lock is lost, the command is stopped before the lock delay expires.
"""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any, NamedTuple

from nomadpy.api_client.client import Client, Response
from nomadpy.api_client.errors import ApiError, CliError, UsageError
from nomadpy.cli.commands.variable import decoded, described, path_of
from nomadpy.cli.core.command import Call, command
from nomadpy.cli.core.flags import Flag, number, text
from nomadpy.cli.core.output import warn
from nomadpy.hcl.durations import duration_or_none
from nomadpy.runtime.clock import SystemClock

DEFAULT_S = 15.0
DEFAULT_RETRIES = 5
WAIT_S = 30
END_S = 5.0
SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class _LostError(Exception):
    """The lock was lost, or ownership could not be confirmed in time."""


class _HeldLock(NamedTuple):
    """An acquired lock. `ends` is the lease expiration in monotonic seconds."""

    lock_id: str
    fence: int
    ttl_s: float
    delay_s: float
    ends: float


@command(
    "var lock [options] <path|@file> [@file] <command>...",
    "Run a command while holding a variable's lock.\n\n"
    "Waits for the lock, renews it while the command runs, releases it, and exits with the command's "
    "exit code. If the lock is lost, the command receives SIGTERM, followed by SIGKILL 5 seconds later, "
    "and the exit code is 1.\n\n"
    "The command's environment includes NOMADPY_LOCK_PATH, NOMADPY_LOCK_ID, and NOMADPY_LOCK_INDEX. "
    "The index increases with each holder, so you can use it as a fencing token.",
    flags=(
        text(
            "ttl",
            "How long the lock lasts without renewal, from 10s to 24h. Defaults to 15s.",
            "duration",
        ),
        text(
            "delay",
            "How long a lost lock is unavailable before it can be acquired again. Defaults to 15s.",
            "duration",
        ),
        number(
            "max-retry",
            "The number of consecutive renewal failures to tolerate within the TTL. Defaults to 5.",
        ),
        Flag("early-return", "Exit with code 1 instead of waiting if the lock is already held."),
        Flag(
            "shell",
            "Run the command with $SHELL. Set to false to run it directly. Defaults to true.",
        ),
        text(
            "in",
            "The specification format, if the file name does not indicate it: json (the default) or hcl.",
            "format",
        ),
        Flag("verbose", "Print progress messages to stderr."),
    ),
    operands=(2, None),
    flags_end_after=1,
    examples=("nomadpy var lock locks/backup ./backup.sh",),
)
def lock(call: Call) -> int:
    """Run a command while holding a variable's lock."""
    clock = SystemClock()
    words = call.operands
    count = 2 if len(words) > 2 and words[1].startswith("@") and not words[0].startswith("@") else 1
    spec, line = words[:count], words[count:]
    variable = described(call, spec)
    if not variable.get("Path"):
        raise UsageError("Specify a path, either as the first argument or in the specification")
    variable["Lock"] = {
        "TTL": _duration(call, "ttl"),
        "LockDelay": _duration(call, "delay"),
    }
    target = path_of(variable["Path"])
    held = _acquire(call, target, variable, clock)
    if call.options.on("verbose"):
        warn(f'Acquired the lock on "{variable["Path"]}"')

    def client() -> Client:
        # Use a new connection each time. An idle one may have been closed, and no request may outlast the lease.
        return Client(call.client.settings, answer_s=max(1.0, held.ttl_s / 4))

    body = {"Path": variable["Path"], "Lock": {"ID": held.lock_id}}
    environment = {
        "NOMADPY_LOCK_PATH": variable["Path"],
        "NOMADPY_LOCK_ID": held.lock_id,
        "NOMADPY_LOCK_INDEX": str(held.fence),
    }
    lost = ""
    try:
        status = _run(call, line, environment, client, target, body, held, clock)
    except _LostError as error:
        status, lost = 1, str(error)
    finally:
        _release(client, target, body)
    if lost:
        raise CliError(f'Lost the lock on "{variable["Path"]}": {lost}')
    return status


def _acquire(call: Call, target: str, variable: dict[str, Any], clock: SystemClock) -> _HeldLock:
    warned = False
    while True:
        started = clock.monotonic()
        response = _put(call.client, target, "lock-acquire", variable)
        if response.status != 409:
            acquired = decoded(call.client, response, "acquiring the lock")
            ttl_s = _seconds(acquired["Lock"]["TTL"])
            return _HeldLock(
                acquired["Lock"]["ID"],
                acquired["ModifyIndex"],
                ttl_s,
                _seconds(acquired["Lock"]["LockDelay"]),
                started + ttl_s,
            )
        if call.options.on("early-return"):
            raise CliError(f'The lock on "{variable["Path"]}" is held by another process')
        if not warned and call.options.on("verbose"):
            warn(f'Waiting for the lock on "{variable["Path"]}"')
            warned = True
        _wait_for_change(call.client, target)


def _wait_for_change(client: Client, target: str) -> None:
    """Wait until the variable changes, the lock is free, or it is time to retry."""
    response = client.raw("GET", target)
    if response.status == 200 and json.loads(response.body).get("Lock"):
        client.raw("GET", target, query={"index": response.nomad_index, "wait": f"{WAIT_S}s"})


def _run(
    call: Call,
    line: list[str],
    environment: dict[str, str],
    client: Callable[[], Client],
    target: str,
    body: dict[str, Any],
    held: _HeldLock,
    clock: SystemClock,
) -> int:
    """Run the command while renewing the lock. Raises _LostError if losing the lock stopped the command."""
    shell = "shell" not in call.options.given or call.options.on("shell")
    arguments = [os.environ.get("SHELL") or "/bin/sh", "-c", " ".join(line)] if shell else line
    try:
        child = subprocess.Popen(
            arguments, env={**os.environ, **environment}, start_new_session=True
        )
    except OSError as cause:
        raise CliError(f"Cannot run {arguments[0]}: {cause.strerror}") from cause
    retries = call.options.number("max-retry")
    retries = DEFAULT_RETRIES if retries is None else retries
    failed = 0
    expires = held.ends
    pause = held.ttl_s / 3
    with _passing_signals_to(child):
        while True:
            try:
                # Retry well before the lease expires, and do not wait past its expiration.
                remaining_s = max(0.0, min(pause, expires - clock.monotonic()))
                return _exit_code(child.wait(remaining_s))
            except subprocess.TimeoutExpired:
                started = clock.monotonic()
            try:
                if started >= expires:
                    raise _LostError("it could not be renewed before it expired")
                if _renew(client, target, body):
                    failed, expires, pause = 0, started + held.ttl_s, held.ttl_s / 3
                    continue
                failed += 1
                if failed > retries:
                    raise _LostError(f"{failed} consecutive renewals failed")
                pause = min(1.0, held.ttl_s / 10)
                if call.options.on("verbose"):
                    warn("Lock renewal failed; retrying")
            except _LostError:
                _terminate(child)
                raise


def _renew(client: Callable[[], Client], target: str, body: dict[str, Any]) -> bool:
    """Return whether the renewal was confirmed. Raises _LostError if it was rejected."""
    try:
        response = _put(client(), target, "lock-renew", body)
    except CliError:
        return False
    if response.status in (404, 409):
        raise _LostError("the servers released it")
    return response.status == 200


def _release(client: Callable[[], Client], target: str, body: dict[str, Any]) -> None:
    """Release the lock. If the request fails, the lock expires on its own."""
    try:
        response = _put(client(), target, "lock-release", body)
        if response.status >= 500:
            raise ApiError(response.status, response.body.decode("utf-8", "replace"), "releasing")
    except CliError as error:
        warn(f"Could not release the lock, so it will expire after its TTL: {error}")


def _put(client: Client, target: str, operation: str, body: dict[str, Any]) -> Response:
    return client.raw("PUT", target, data=json.dumps(body).encode(), query={operation: ""})


def _terminate(child: subprocess.Popen[bytes]) -> None:
    """Send SIGTERM to the command and its descendants, then SIGKILL to any that remain."""
    _signal(child, signal.SIGTERM)
    try:
        child.wait(END_S)
    except subprocess.TimeoutExpired:
        warn("The command did not exit; sending SIGKILL")
    _signal(child, signal.SIGKILL)
    child.wait()


def _signal(child: subprocess.Popen[bytes], number_: int) -> None:
    try:
        os.killpg(child.pid, number_)
    except ProcessLookupError:
        return


@contextmanager
def _passing_signals_to(child: subprocess.Popen[bytes]) -> Iterator[None]:
    """Forward termination signals to the command, so that this process exits when the command does."""

    def forward_signal(number_: int, _frame: FrameType | None) -> None:
        _signal(child, number_)

    before = {number_: signal.signal(number_, forward_signal) for number_ in SIGNALS}
    try:
        yield
    finally:
        for number_, handler in before.items():
            signal.signal(number_, handler)


def _exit_code(code: int) -> int:
    """Return a shell-style exit code: 128 plus the signal number if a signal killed the command."""
    sys.stdout.flush()
    return code if code >= 0 else 128 - code


def _duration(call: Call, name: str) -> int:
    word = call.options.text(name)
    if not word:
        return int(DEFAULT_S * 1e9)
    ns = duration_or_none(word)
    if ns is None or ns <= 0:
        raise UsageError(f'-{name} must be a duration such as 15s, not "{word}"')
    return ns


def _seconds(word: str) -> float:
    ns = duration_or_none(word)
    return DEFAULT_S if ns is None else ns / 1e9
