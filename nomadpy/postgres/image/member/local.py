"""The member's files, and calls to the programs next to it."""

from __future__ import annotations

import base64
import http.client
import json
import os
import subprocess
import threading
from pathlib import Path
from typing import Any

VOLUME = Path("/data")
DATA = VOLUME / "postgres"
STAGING = VOLUME / "staging"
"""A data directory is built here, so that an interrupted copy is never started."""
REWINDING = VOLUME / "rewinding"
"""See ../marked_rewind."""
PATRONI = "127.0.0.1:8008"
_SESSION_OPTIONS = (
    "-c statement_timeout=0 -c idle_session_timeout=0 -c default_transaction_read_only=off"
)
"""Parameters that the user sets for applications must not break backups and restores."""

Json = dict[str, Any]
Settings = dict[str, str]


class MemberError(Exception):
    """A failure with a message for the user."""


def read_settings() -> Settings:
    """Return the items of the database's variable, which the job's template keeps current."""
    lines = Path("/secrets/settings").read_text().splitlines()
    return {key: json.loads(value) for key, _, value in (s.partition(" ") for s in lines if s)}


def write_file(path: Path, text: str) -> None:
    """Replace a file atomically."""
    temporary = path.with_suffix(f".{threading.get_native_id()}")
    temporary.write_text(text)
    temporary.replace(path)


def publish_staging() -> None:
    """Turn the staging directory into the data directory, which must be missing or empty."""
    run("sync", "--file-system", str(STAGING))
    STAGING.rename(DATA)
    REWINDING.unlink(missing_ok=True)
    run("sync", str(VOLUME))


def run(
    *command: str, stdin: str = "", env: Settings | None = None, timeout_s: float | None = None
) -> str:
    """Return a program's output. Raises MemberError."""
    try:
        done = subprocess.run(
            command,
            input=stdin,
            env=os.environ | {"PGOPTIONS": _SESSION_OPTIONS} | (env or {}),
            capture_output=True,
            errors="replace",
            timeout=timeout_s,
        )
    except subprocess.TimeoutExpired as error:
        raise MemberError(f"{command[0]} timed out") from error
    if done.returncode:
        output = done.stderr or done.stdout
        # pgBackRest follows an S3 error with the request's headers.
        reason = output[max(output.find("ERROR:"), 0) :].partition("***")[0]
        raise MemberError(f"{command[0]} failed: {' '.join(reason.split())[:500]}")
    return done.stdout.strip()


def sql(script: str, timeout_s: float = 10) -> str:
    """Run statements as the superuser. Raises MemberError."""
    options = ("-XqAt", "-vON_ERROR_STOP=1", "-vVERBOSITY=terse")
    return run("psql", *options, "postgres", stdin=script, timeout_s=timeout_s)


def request(
    path: str,
    body: Json | None = None,
    *,
    method: str = "GET",
    address: str = PATRONI,
    timeout_s: float = 3,
) -> tuple[int, str]:
    """Return an HTTP response's status and body. The status is 0 if there is no response."""
    headers = {}
    if method != "GET":
        login = f"patroni:{read_settings()['api_password']}"
        headers["Authorization"] = f"Basic {base64.b64encode(login.encode()).decode()}"
    connection = http.client.HTTPConnection(address, timeout=timeout_s)
    try:
        connection.request(method, path, None if body is None else json.dumps(body), headers)
        response = connection.getresponse()
        return response.status, response.read().decode()
    except (OSError, http.client.HTTPException) as error:
        return 0, str(error)
    finally:
        connection.close()


def get(path: str, address: str = PATRONI) -> Json:
    """Return a document from Patroni's API, or {} if it is unavailable."""
    _, text = request(path, address=address)
    return json.loads(text) if text.startswith("{") else {}


def log(message: str) -> None:
    """Write to the task's stderr log."""
    os.write(2, f"member: {message}\n".encode())
