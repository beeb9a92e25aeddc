"""Observe the member for its health checks, and repair what Patroni leaves to an operator."""

from __future__ import annotations

import json
import time
from urllib.parse import urlsplit

from . import backups, configuration
from .local import DATA, REWINDING, Json, MemberError, Settings, get, request, run, sql
from .rebuild import Rebuilder

MAX_LAG_BYTES = 64 << 20
MAX_LAG_S = 30
_REPLICAS = """
SELECT coalesce(json_object_agg(application_name, json_build_object(
    'sync', sync_state = 'sync',
    'lag_bytes', coalesce(pg_current_wal_flush_lsn() - replay_lsn, 0),
    'lag_s', coalesce(extract(epoch FROM replay_lag), 0))), '{}')
FROM pg_stat_replication
WHERE state = 'streaming' AND usename = 'replicator' AND application_name != 'pg_basebackup'
"""


def replication_problems(settings: Settings, replicas: Json) -> dict[str, str]:
    """Return the primary's failing checks, with the reasons."""
    problems, expected = {}, int(settings["members"]) - 1
    has_standby = any(replica["sync"] for replica in replicas.values())
    if len(replicas) < expected:
        problems["replicas"] = f"{len(replicas)} of {expected} replicas are streaming"
    elif expected and settings["replication"] == "sync" and not has_standby:
        problems["replicas"] = "no replica is synchronous yet"
    for name, replica in replicas.items():
        behind, delay_s = replica["lag_bytes"], replica["lag_s"]
        if behind > MAX_LAG_BYTES or (behind and delay_s > MAX_LAG_S):
            problems["lag"] = f"{name} is {behind >> 20} MiB and {delay_s:.0f}s behind"
    return problems


class Monitor:
    """Call `observe` every few seconds."""

    def __init__(self, name: str, schedule: backups.Schedule) -> None:
        self._name = name
        self._schedule = schedule
        self._rebuilder = Rebuilder(name)
        self._streaming_for = 0
        self.must_step_down = False

    def observe(self, settings: Settings) -> Json:
        """Return the member's status, as `nomadpy postgres status` reads it."""
        patroni = get("/patroni")
        state = patroni.get("replication_state") or patroni.get("state", "starting")
        if (patroni.get("role"), state) == ("primary", "running"):
            self._rebuilder.reset()
            REWINDING.unlink(missing_ok=True)
            self.must_step_down = self._is_cut_off(patroni)
            status = self._of_primary(settings)
        else:
            # A replica whose WAL is gone also streams, for an instant on every retry.
            self._streaming_for = self._streaming_for + 1 if state == "streaming" else 0
            if state == "running" or 0 < self._streaming_for < 3:
                state = "not streaming"
            if state == "streaming":
                REWINDING.unlink(missing_ok=True)
            if state in ("streaming", "creating replica") or patroni.get("pause"):
                self._rebuilder.reset()
            else:
                self._rebuilder.observe(patroni)
            status = self._of_replica(settings, state)
        return status | {"state": state, "version": patroni.get("server_version", 0)}

    def _of_primary(self, settings: Settings) -> Json:
        replicas = json.loads(sql(_REPLICAS))
        problems = replication_problems(settings, replicas)
        if _apply_replication_mode(settings, replicas) and not replicas:
            problems["member"] = "commits are waiting for a synchronous replica"
        if (delay_s := backups.archive_delay_s()) > backups.ARCHIVE_DELAY_S:
            problems["archiving"] = f"WAL has not been archived for {delay_s:.0f}s"
        if settings["backup"] and self._schedule.error:
            problems["backups"] = self._schedule.error
        return {
            "role": "primary",
            "problems": problems,
            "serves_reads": all(r["lag_bytes"] > MAX_LAG_BYTES for r in replicas.values()),
            "replicas": replicas,
            "last_backup_s": backups.last_backup_s(),
            "backup_revision": self._schedule.checked,
        }

    def _of_replica(self, settings: Settings, state: str) -> Json:
        problems = {} if state == "streaming" else {"member": f"the replica's state is: {state}"}
        if settings["backup"].startswith("volume:"):
            try:
                # A separate process, because a network file system can hang.
                run("test", "-d", f"/backups/backup/{settings['id']}", timeout_s=3)
            except MemberError:
                problems["backups"] = (
                    "the primary's backups are not visible here; "
                    "the volume must be the same shared storage on every node"
                )
        is_current = state == "streaming" and request(f"/replica?lag={MAX_LAG_BYTES}")[0] == 200
        return {"role": "replica", "problems": problems, "serves_reads": is_current}

    def _is_cut_off(self, patroni: Json) -> bool:
        """Whether the servers work for a replica that can take over, and have expired this primary's lock.

        Failsafe mode would keep this primary, but the servers route no connections to a node that is down.
        """
        if time.time() - patroni.get("dcs_last_seen", 0) < 15:
            return False
        peers, replicas = get("/failsafe"), patroni.get("replication", [])
        for replica in [r for r in replicas if r["sync_state"] == "sync"] or replicas:
            if url := peers.get(replica["application_name"]):
                members = get("/cluster", urlsplit(url).netloc).get("members")
                if members and all(member["name"] != self._name for member in members):
                    # After a partition of every node, the replica may just have reconnected first.
                    time.sleep(5)
                    return get("/patroni").get("dcs_last_seen") == patroni.get("dcs_last_seen")
        return False


def _apply_replication_mode(settings: Settings, replicas: Json) -> bool:
    """Return whether strict mode is on. It is turned on only with a replica, so that scaling up blocks no commit."""
    current = json.loads((DATA / "patroni.dynamic.json").read_text())
    wanted = configuration.replication_mode(settings)
    is_strict = bool(current.get("synchronous_mode_strict"))
    wanted["synchronous_mode_strict"] &= is_strict or bool(replicas)
    if current | wanted != current:
        request("/config", wanted, method="PATCH")
    return is_strict
