"""Serve the CLI's requests, one JSON object per line, on standard input and output. An upload's bytes follow its line.

An operation runs to completion even if the connection drops. Its reply is saved, so a CLI that reconnects and repeats the
request gets the outcome instead of a second attempt.
"""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import signal
import sys
import threading
from collections.abc import Callable
from typing import Any

from nomadpy.provisioning.host import (
    agent,
    data_move,
    firewall,
    packages,
    peers,
    power,
    probes,
    restore,
    survey,
    switch,
    versions,
)
from nomadpy.provisioning.host.process import Detail, HostError

Json = dict[str, Any]

_LOCK = "/run/nomadpy-setup.lock"
_SENDING = threading.Lock()
_READS: dict[str, Callable[..., object]] = {
    "inspect": agent.inspect,
    "survey": survey.survey,
    "firewall_rules": firewall.source_rules,
    "probe_listen": probes.listen,
    "probe_send": probes.send,
    "probe_collect": probes.collect,
    "check_boot": power.check_boot,
    "check_data_move": data_move.check,
    "data_leftovers": data_move.leftovers,
    "peers_were_applied": peers.were_applied,
    "restore_status": restore.status,
    "restore_certificate": restore.certificate,
    "restore_probe": restore.responding,
    "credentials": agent.credentials,
    "admin_token": agent.admin_token,  # Its reply is a secret, so it must not be saved.
}
_OPERATIONS: dict[str, Callable[..., object]] = {
    **_READS,
    "install_packages": packages.install,
    "upgrade_packages": packages.upgrade,
    "change_firewall": firewall.change,
    "save_inherited": survey.save_inherited,
    "save_measured": survey.save_measured,
    "reboot": power.reboot,
    "restart_with_peers": peers.restart_with,
    "upload": versions.upload,
    "install_with_packages": versions.install_with_packages,
    "enroll": agent.enroll,
    "restore_claim": restore.claim,
    "restore_journal": restore.save_journal,
    "restore_server": restore.start_server,
    "uninstall": agent.uninstall,
    "retire_copy": agent.retire_copy,
    "copy_data": data_move.copy,
    "switch_data": data_move.switch,
    "validate": switch.validate,
    "activate": switch.activate,
    "discard_damaged": switch.discard_damaged,
    "start": switch.start,
    "await_healthy": switch.await_healthy,
    "confirm": switch.confirm,
    "roll_back": switch.roll_back,
}


def main() -> None:
    """Serve until the connection closes."""
    signal.signal(signal.SIGHUP, lambda *_: None)
    os.umask(0o022)  # A server's user must be able to read the installation.
    for line in sys.stdin.buffer:
        if not line.endswith(b"\n"):
            return
        request = json.loads(line)
        if (size := request.get("content_bytes")) is not None:
            request["arguments"]["content"] = content = sys.stdin.buffer.read(size)
            if len(content) < size:
                return
        _send(_reply(request))


def _reply(request: Json) -> Json:
    with open(os.open(_LOCK, os.O_RDWR | os.O_CREAT, 0o600), "r+") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            _report("Waiting for an earlier step to finish")
            fcntl.flock(lock, fcntl.LOCK_EX)
        with contextlib.suppress(ValueError):
            saved: Json = json.load(lock)
            if saved["id"] == request["id"]:
                return saved
        reply = {"id": request["id"]}
        try:
            reply["result"] = _OPERATIONS[request["operation"]](_report, **request["arguments"])
        except (HostError, OSError) as error:
            reply["error"] = str(error)
        if request["operation"] not in _READS:
            lock.seek(0)
            lock.truncate()
            json.dump(reply, lock)
        return reply


def _report(text: str) -> None:
    _send(
        {"detail": text, "fraction": text.fraction}
        if isinstance(text, Detail)
        else {"progress": text}
    )


def _send(message: Json) -> None:
    with _SENDING, contextlib.suppress(OSError):
        sys.stdout.write(json.dumps(message) + "\n")
        sys.stdout.flush()
