"""Observe the member for its health checks, and repair what Patroni leaves to an operator."""

from __future__ import annotations

import json
import time
from urllib.parse import urlsplit

from . import backups, configuration, metrics, parameters, queries, unarchived
from .local import (
    DATA,
    REWINDING,
    Json,
    MemberError,
    Settings,
    get,
    log,
    request,
    run,
    shared_config,
    sql,
)
from .promotion import Promotion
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
_ACTIVITY = f"""
WITH client AS (SELECT * FROM pg_stat_activity WHERE backend_type = 'client backend' AND pid != pg_backend_pid())
SELECT json_build_object(
    'connections', (SELECT count(*) FROM client),
    'connection_limit', current_setting('max_connections')::int
        - current_setting('superuser_reserved_connections')::int
        - coalesce(current_setting('reserved_connections', true)::int, 0),
    'at_own_limit', ARRAY(
        SELECT datname FROM pg_database d
        WHERE datconnlimit BETWEEN 1 AND (SELECT count(*) FROM client WHERE datid = d.oid)
        UNION SELECT rolname FROM pg_roles r
        WHERE rolconnlimit BETWEEN 1 AND (SELECT count(*) FROM client WHERE usesysid = r.oid)),
    'read_damage', EXISTS (SELECT FROM pg_stat_database WHERE checksum_last_failure > now() - interval '1 hour'),
    'queries', {queries.SQL})::jsonb
"""


def activity_problems(activity: Json) -> dict[str, str]:
    """Return what makes applications fail on a server that is running."""
    problems, limit = {}, activity["connection_limit"]
    if activity["connections"] >= limit:
        problems["connections"] = (
            f"all {limit} connection slots are in use, so new connections fail. "
            "Shrink the applications' pools, or raise max_connections"
        )
    elif names := ", ".join(activity["at_own_limit"][:5]):
        problems["connections"] = f"new connections fail because of the CONNECTION LIMIT of {names}"
    if waits := queries.lock_problem(activity.get("queries", [])):
        problems["locks"] = waits
    if activity["read_damage"]:
        problems["checksums"] = "a query read a damaged page in the last hour. See the member's log"
    return problems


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
        self._promotion = Promotion()
        self._size_bytes: int | None = None
        self._validated, self._parameter_error = configuration.DEFAULT_PARAMETERS, ""
        self.must_step_down = False

    def observe(self, settings: Settings) -> Json:
        """Return the member's status, as `nomadpy postgres status` reads it."""
        patroni = get("/patroni")
        state = patroni.get("replication_state") or patroni.get("state", "starting")
        if (patroni.get("role"), state) == ("primary", "running"):
            self._rebuilder.reset()
            REWINDING.unlink(missing_ok=True)
            self.must_step_down = self._is_cut_off(patroni)
            self._promotion.note_primary(patroni["timeline"])
            status = self._of_primary(settings)
            if patroni.get("pause"):
                status["problems"]["configuration"] = (
                    "Patroni is paused, so nothing fails over until `patronictl resume`"
                )
        else:
            if DATA.exists():
                unarchived.set_aside()
            if state == "streaming":
                self._promotion.note_streaming()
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
            status["is_sync_standby"] = bool(patroni.get("sync_standby"))
        return status | {
            "state": state,
            "version": patroni.get("server_version", 0),
            "pending_restart": parameters.pending_in(patroni),
            "unarchived": unarchived.count(),
            "failover_s": self._promotion.failover_s,
        }

    def inspect(self, status: Json) -> None:
        """Take the primary's slow measurements. Call this from another thread. Raises MemberError and OSError."""
        if status.get("role") != "primary":
            return
        self._size_bytes = int(sql("SELECT sum(pg_database_size(oid)) FROM pg_database", 300))
        metrics.record(status | {"size_bytes": self._size_bytes})
        # `patronictl edit-config` accepts anything.
        if (values := parameters.of(shared_config())) != self._validated or self._parameter_error:
            try:
                parameters.validate(values)
                self._validated, self._parameter_error = values, ""
            except MemberError as error:
                self._parameter_error = (
                    f"fix the parameters with `nomadpy postgres config`: {error}"
                )

    def _of_primary(self, settings: Settings) -> Json:
        replicas, activity = map(json.loads, sql(f"{_REPLICAS};{_ACTIVITY}").splitlines())
        problems = replication_problems(settings, replicas) | activity_problems(activity)
        catalog = backups.catalog() if settings["backup"] else {}
        if catalog.get("damage"):
            problems["checksums"] = catalog["damage"]
        if self._parameter_error:
            problems["configuration"] = self._parameter_error
        if _apply_replication_mode(settings, replicas) and not replicas:
            problems["member"] = "commits are waiting for a synchronous replica"
        if (delay_s := backups.archive_delay_s()) > backups.ARCHIVE_DELAY_S:
            problems["archiving"] = f"WAL has not been archived for {delay_s:.0f}s"
        if settings["backup"] and (error := self._schedule.error or catalog.get("gap")):
            problems["backups"] = error
        return {
            "role": "primary",
            "problems": problems,
            "serves_reads": all(r["lag_bytes"] > MAX_LAG_BYTES for r in replicas.values()),
            "replicas": replicas,
            "last_backup_s": max((row["time_s"] for row in catalog.get("backups", ())), default=0),
            "periods": catalog.get("periods", []),
            "backup_warnings": catalog.get("warnings", []),
            "archive_delay_s": round(delay_s),
            "connections": activity["connections"],
            "connection_limit": activity["connection_limit"],
            "queries": queries.summarize(activity.get("queries", [])),
            "size_bytes": self._size_bytes,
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
        status = {"role": "replica", "problems": problems, "serves_reads": is_current}
        if state == "streaming":
            activity = json.loads(sql(_ACTIVITY))
            problems.update(activity_problems(activity))
            return status | {key: activity[key] for key in ("connections", "connection_limit")}
        roles = {row["name"]: row["role"] for row in get("/cluster").get("members", ())}
        return status | {"can_take_over": roles.get(self._name) in ("sync_standby", "leader")}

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
    current = shared_config()
    wanted = configuration.replication_mode(settings)
    is_strict = bool(current.get("synchronous_mode_strict"))
    wanted["synchronous_mode_strict"] &= is_strict or bool(replicas)
    if current and current | wanted != current:
        status, text = request("/config", wanted, method="PATCH")
        if status != 200:
            log(f"cannot change the replication mode yet: {text[:200]}")
    return is_strict
