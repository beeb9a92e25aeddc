"""The member's files, and calls to the programs next to it."""

from __future__ import annotations

import base64
import contextlib
import http.client
import json
import os
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

REVISION = 1
"""Raise this when existing databases should get a new image from `postgres update`."""
VOLUME = Path("/data")
DATA = VOLUME / "postgres"
STAGING = VOLUME / "staging"
"""A data directory is built here, so that an interrupted copy is never started."""
REWINDING = VOLUME / "rewinding"
"""See ../marked_rewind."""
PATRONI = "127.0.0.1:8008"
SESSION = "-c statement_timeout=0 -c idle_session_timeout=0 -c default_transaction_read_only=off"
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
            env=os.environ | {"PGOPTIONS": SESSION} | (env or {}),
            capture_output=True,
            errors="replace",
            timeout=timeout_s,
        )
    except subprocess.TimeoutExpired as error:
        raise MemberError(f"{command[0]} timed out") from error
    if done.returncode:
        output = done.stderr.strip() or done.stdout
        # pgBackRest follows an S3 error with the request's headers.
        reason = output[max(output.find("ERROR:"), 0) :].partition("***")[0]
        raise MemberError(f"{command[0]} failed: {' '.join(reason.split())[:500]}")
    return done.stdout.strip()


def sql(script: str, timeout_s: float = 10, *, database: str = "postgres", port: int = 5432) -> str:
    """Run statements as the superuser. Raises MemberError."""
    env = {"PGDATABASE": database, "PGPORT": str(port)}
    if database != "postgres":
        # Its owner could otherwise have the superuser call the owner's functions.
        env["PGOPTIONS"] = f"{SESSION} -c search_path=pg_catalog"
    options = ("-XqAt", "-vON_ERROR_STOP=1", "-vVERBOSITY=terse")
    return run("psql", *options, stdin=script, env=env, timeout_s=timeout_s)


def identifier(name: str) -> str:
    """Quote a name for SQL."""
    return '"' + name.replace('"', '""') + '"'


def literal(text: str) -> str:
    """Quote a string for SQL."""
    return "E'" + text.replace("\\", "\\\\").replace("'", "''") + "'"


@contextlib.contextmanager
def locked(name: str) -> Iterator[None]:
    """Wait until no other thread or process of the member holds this lock."""
    import fcntl  # The CLI imports this module, and Windows has no fcntl.

    with Path(f"/dev/shm/{name}.lock").open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


def read_json(path: Path) -> Json:
    """Return a document, or {} if it is missing or a power cut has left it incomplete."""
    try:
        return dict(json.loads(path.read_text()))
    except (FileNotFoundError, ValueError):
        return {}


def shared_config() -> Json:
    """Return the configuration that all members share, as Patroni last applied it here."""
    return read_json(DATA / "patroni.dynamic.json")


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


def change(path: str, body: Json, *, method: str = "POST", timeout_s: float = 60) -> None:
    """Have Patroni do something. Raises MemberError."""
    status, text = request(path, body, method=method, timeout_s=timeout_s)
    if status != 200:
        raise MemberError(f"Patroni reports: {' '.join(text.split())[:300]}")


def get(path: str, address: str = PATRONI) -> Json:
    """Return a document from Patroni's API, or {} if it is unavailable."""
    _, text = request(path, address=address)
    return json.loads(text) if text.startswith("{") else {}


def log(message: str) -> None:
    """Write to the task's stderr log."""
    os.write(2, f"member: {message}\n".encode())
