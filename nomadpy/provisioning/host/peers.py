"""Restart a server with a new list of Raft peers. See raft/recovery.py."""

from __future__ import annotations

from pathlib import Path

from nomadpy.provisioning.host import files
from nomadpy.provisioning.host.process import Report, run


def were_applied(_report: Report, raft_dir: str, peers: str) -> bool:
    """Return whether the server's last recovery used this list."""
    applied = Path(raft_dir, "peers.json.applied")
    return applied.exists() and applied.read_bytes() == peers.encode()


def restart_with(_report: Report, raft_dir: str, peers: str) -> None:
    """Write the list and restart in one step, because a forgotten file would split the cluster at a later restart."""
    files.write(Path(raft_dir, "peers.json"), peers)
    run("systemctl", "restart", "--no-block", "nomadpy", doing="restarting the agent")
