"""Prepare a host for `cluster restore`, and keep the restore's journal, so that any machine can resume it."""

from __future__ import annotations

import base64
import json
import re
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from nomadpy.provisioning.host import agent, files
from nomadpy.provisioning.host.process import Report, run

CONFIG_DIR = Path("/etc/nomadpy")
_DATA_DIR = Path("/var/lib/nomadpy")
_DIRECTORY = _DATA_DIR / "restore"
_ID, _JOURNAL, _SNAPSHOT = (_DIRECTORY / name for name in ("id", "journal.json", "state.snap"))
_WITHOUT_NETWORK = CONFIG_DIR / "zzz-restoring.hcl"
_EXTERNAL = re.compile(
    r"\b(snapshot_agent|volume_backups|retry_join|start_join|servers|federated_regions|floating_ip|consul|host_volume)\b"
)
_PROBE_TIMEOUT_S = 5
_CERTIFICATE_EXPIRED = 10


def status(_report: Report) -> dict[str, Any]:
    """Return the fields of `HostStatus`."""
    paths = sorted([*CONFIG_DIR.glob("*.hcl"), *CONFIG_DIR.glob("*.json")])
    return {
        "has_agent": agent.UNIT.exists() or (CONFIG_DIR / "nomadpy.hcl").exists(),
        "restore_id": _ID.read_text() if _ID.exists() else "",
        "journal": json.loads(_JOURNAL.read_text()) if _JOURNAL.exists() else None,
        "external_settings": [
            f"{name} in {path}"
            for path in paths
            if path.name != "00-cluster-defaults.hcl"
            for name in sorted(set(_EXTERNAL.findall(path.read_text(errors="replace"))))
        ],
    }


def claim(_report: Report, restore_id: str, config: dict[str, str], snapshot: str = "") -> None:
    """Mark the host as part of a restore, and add the configuration files that it lacks. snapshot: in base64."""
    for directory in (_DATA_DIR, _DIRECTORY):
        directory.mkdir(mode=0o700, exist_ok=True)
    files.write(_ID, restore_id)
    if snapshot:
        files.write(_SNAPSHOT, base64.b64decode(snapshot))
    CONFIG_DIR.mkdir(exist_ok=True)
    for name, text in config.items():
        path = CONFIG_DIR / name
        if path.suffix == ".key":
            path.touch(0o600)
        if not (path.exists() and path.stat().st_size):
            files.write(path, text)


def save_journal(_report: Report, journal: dict[str, Any]) -> None:
    """Record the restore's progress."""
    files.write(_JOURNAL, json.dumps(journal))


def start_server(report: Report, environment: str, flags: list[str]) -> None:
    """Start the first server from the snapshot, unless an earlier run has."""
    if not _SNAPSHOT.exists():
        return
    if not agent.UNIT.exists() or (CONFIG_DIR / "first-start.hcl").exists():
        # A network that is in use takes precedence over the snapshot's, which has the original's settings.
        files.write(
            _WITHOUT_NETWORK, "server {\n  cluster_network {\n    enabled = false\n  }\n}\n"
        )
        agent.enroll(report, environment, ["cluster", "init", *flags, f"-restore={_SNAPSHOT}"])
    files.remove(_WITHOUT_NETWORK)
    run("systemctl", "restart", "nomadpy", doing="restarting the agent")
    files.remove(_SNAPSHOT)


def certificate(_report: Report) -> str:
    """Return the agent's certificate in PEM, or "" if it has none yet."""
    return "".join(path.read_text() for path in _DATA_DIR.glob("tls/*-nomad.pem"))


def responding(_report: Report, addresses: list[str], ca_pem: str, own: list[str]) -> list[str]:
    """Return the addresses that present a certificate from the CA.

    own: the new hosts' certificates, which do not count. A provider can give an old address to them, or to a stranger.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.load_verify_locations(cadata=ca_pem)

    def responds(address: str) -> bool:
        host, _, port = address.rpartition(":")
        try:
            with (
                socket.create_connection((host.strip("[]"), int(port)), _PROBE_TIMEOUT_S) as plain,
                context.wrap_socket(plain) as connection,
            ):
                presented = ssl.DER_cert_to_PEM_cert(connection.getpeercert(True) or b"")
        except ssl.SSLCertVerificationError as error:
            return error.verify_code == _CERTIFICATE_EXPIRED
        except (OSError, ValueError):
            return False
        return not any(presented in pem for pem in own)

    with ThreadPoolExecutor(64) as pool:
        results = list(pool.map(responds, addresses))
    return [address for address, result in zip(addresses, results, strict=True) if result]
