"""The container's main process: prepare the data, run Patroni, and serve the health checks."""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import re
import secrets
import shutil
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from . import backups, configuration, metrics, parameters, promotion, restore_test, seed, unarchived
from .local import (
    DATA,
    REVISION,
    REWINDING,
    VOLUME,
    Json,
    MemberError,
    Settings,
    log,
    read_settings,
    run,
    shared_config,
    write_file,
)
from .monitor import Monitor


class _Checks(BaseHTTPRequestHandler):
    server: _StatusServer

    def do_GET(self) -> None:
        status = self.server.status
        problem = status["problems"].get(self.path[1:], "")
        if self.path == "/reads" and not status.get("serves_reads"):
            problem = "this member does not serve reads now"
        if (
            self.path == "/failover"
            and time.time() - status.get("failover_s", 0) < promotion.REPORT_S
        ):
            problem = "this member took over from a primary that failed"
        body = metrics.exposition(status) if self.path == "/metrics" else problem
        self.send_response(503 if problem else 200)
        self.send_header("Content-Type", "text/plain; version=0.0.4")
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, *_: Any, **__: Any) -> None:
        """Checks would flood the log."""


class _StatusServer(ThreadingHTTPServer):
    request_queue_size = 32

    def __init__(self, name: str) -> None:
        super().__init__(("", 8009), _Checks)
        self._name = name
        self.report_down("starting", "starting")
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def report(self, status: Json) -> None:
        self.status: Json = status | {
            "name": self._name,
            "restored_to_s": seed.restored_to_s(),
            "restore_warning": seed.restore_warning(),
            "revision": REVISION,
        }
        try:
            write_file(Path("/local/status.json"), json.dumps(self.status))
        except OSError as error:
            log(f"cannot save the status: {error}")

    def report_down(self, state: str, reason: str) -> None:
        self.report({"state": state, "problems": {"member": reason}})


def supervise() -> int:
    """Return when Patroni exits. The container then ends, so PostgreSQL never runs without it."""
    # PostgreSQL's own lock does not work across containers.
    fcntl.flock(os.open(VOLUME, os.O_RDONLY), fcntl.LOCK_EX)
    (DATA / "postmaster.pid").unlink(missing_ok=True)
    shutil.rmtree(restore_test.SCRATCH, ignore_errors=True)
    settings, name = read_settings(), _member_name()
    server = _StatusServer(name)
    backups.configure(settings)
    unarchived.set_aside()
    _repeat(2, "compress WAL", unarchived.compress)
    _repeat(10, "archive leftover WAL", lambda: unarchived.upload(read_settings()))
    _prepare_data(settings, server)
    patroni = _start_patroni(settings, name)
    # A primary that shuts down sends its remaining WAL to the replicas, and then hands over its lock.
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: patroni.terminate())
    schedule = backups.Schedule()
    scheduler = threading.Thread(target=schedule.run, daemon=True)
    scheduler.start()
    monitor = Monitor(name, schedule)
    _repeat(metrics.SAMPLE_S, "measure the database", lambda: monitor.inspect(server.status))
    while patroni.poll() is None:
        if not scheduler.is_alive():
            schedule.error = "the backup schedule crashed; see the member's log, and restart it"
        try:
            if (latest := read_settings()) != settings:
                backups.configure(settings := latest)
            server.report(monitor.observe(settings))
        except Exception as error:  # noqa: BLE001 - failing to observe the database must not stop it
            server.report_down("unknown", f"{type(error).__name__}: {error}")
        if monitor.must_step_down:
            log("stepping down, because only this node cannot reach the servers")
            patroni.terminate()
        with contextlib.suppress(subprocess.TimeoutExpired):
            patroni.wait(2)
    return patroni.returncode


def _repeat(interval_s: float, purpose: str, work: Callable[[], None]) -> None:
    def loop() -> None:
        while True:
            time.sleep(interval_s)
            try:
                work()
            except Exception as error:  # noqa: BLE001 - the next attempt may succeed
                log(f"failed to {purpose}: {error}")

    threading.Thread(target=loop, daemon=True).start()


def _member_name() -> str:
    """Patroni records by name who has every commit, so the name must stay with the data, not with the allocation."""
    file = VOLUME / "member"
    if not file.exists() or not file.read_text():
        node = re.sub(r"[^a-z0-9]+", "-", os.environ["NODE_NAME"].lower())[:40]
        write_file(file, f"{node}-{secrets.token_hex(3)}")
        run("sync", str(file), str(VOLUME))
    return file.read_text()


def _prepare_data(settings: Settings, server: _StatusServer) -> None:
    if REWINDING.exists() and DATA.exists():
        log("pg_rewind was interrupted, so this replica needs a new copy")
        shutil.rmtree(DATA)
    if (version := DATA / "PG_VERSION").exists():
        stored, installed = version.read_text().strip(), Path("/opt/bin").resolve().parent.name
        if stored != installed:
            raise MemberError(
                f"the data is from PostgreSQL {stored}, but the image has {installed}. "
                "Go back to the previous image; a major upgrade needs a new database"
            )
        return
    while os.environ["NOMAD_ALLOC_INDEX"] == "0" and seed.is_new(settings):
        state = "restoring" if settings["restore_source"] else "initializing"
        server.report_down(state, state)
        try:
            seed.create(settings)
            return
        except MemberError as error:
            log(str(error))
            server.report_down("failed", str(error))
            time.sleep(600)


def _start_patroni(settings: Settings, name: str) -> subprocess.Popen[bytes]:
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        # This only selects a route, and sends nothing.
        probe.connect(("192.0.2.1", 9))
        address = probe.getsockname()[0]
    memory_mb, has_data = int(os.environ["NOMAD_MEMORY_LIMIT"]), (DATA / "PG_VERSION").exists()
    if "ssl_cert_file" in parameters.of(shared_config()):
        settings = settings | {"tls_key": ""}  # The user has configured another certificate.
    for item, path in configuration.TLS_FILES.items():
        write_file(Path(path), settings.get(item, ""))
    config = configuration.patroni(settings, name, address, memory_mb, has_data=has_data)
    file = Path(os.environ["PATRONICTL_CONFIG_FILE"])
    write_file(file, json.dumps(config))
    # Without a timeout, a replica that is connecting to a lost primary ignores the new one.
    return subprocess.Popen(["patroni", file], env=os.environ | {"PGCONNECT_TIMEOUT": "5"})
