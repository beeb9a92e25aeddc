"""Find the queries that are slow or wait for a lock, and the sessions that block them."""

from __future__ import annotations

import re

from .local import Json

SLOW_S = 5
LOCK_PROBLEM_S = 20
_MAX_TEXT = 120
# An advisory lock often elects a leader, and CREATE INDEX CONCURRENTLY waits for transactions by design.
SQL = f"""(
WITH session AS (
    SELECT pid, datname, application_name, state, query,
        extract(epoch FROM now() - CASE state WHEN 'active' THEN query_start ELSE xact_start END)::int AS seconds,
        CASE WHEN wait_event_type = 'Lock' AND wait_event IN ('relation', 'tuple', 'transactionid')
            THEN pg_blocking_pids(pid) ELSE '{{}}' END AS blocked_by
    FROM pg_stat_activity WHERE backend_type IN ('client backend', 'autovacuum worker') AND pid != pg_backend_pid()),
slow AS (SELECT * FROM session WHERE state = 'active' AND seconds >= {SLOW_S} AND query !~ '^autovacuum:'),
blocker AS (SELECT * FROM session WHERE pid IN (SELECT unnest(blocked_by) FROM slow))
SELECT coalesce(json_agg(listed), '[]') FROM (
    SELECT * FROM (SELECT * FROM slow UNION SELECT * FROM blocker) found
    ORDER BY pid IN (SELECT pid FROM blocker WHERE blocked_by = '{{}}') DESC, seconds DESC, pid LIMIT 20) listed)
"""
_LEADING_COMMENTS = re.compile(r"(?:\s+|--[^\n]*\n|/\*(?:(?!/\*|\*/).)*\*/)*+", re.DOTALL)
_FIRST_VALUE = re.compile(r"""'|\$(?!\d)|--|/\*|(?<![\w$])\d""")


def without_values(text: str) -> str:
    """Return a statement up to its first literal or comment. Stopping there needs no parser that could be wrong."""
    comments = _LEADING_COMMENTS.match(text)
    text = text[comments.end() if comments else 0 :]
    value = _FIRST_VALUE.search(text)
    kept = " ".join(text[: value.start() if value else None].split())
    is_cut = value is not None or len(kept) > _MAX_TEXT
    return f"{kept[:_MAX_TEXT]} ..." if is_cut else kept


def summarize(rows: list[Json]) -> list[Json]:
    """Return the rows of SQL as a status shows them."""
    return [
        {
            "pid": row["pid"],
            "database": row["datname"] or "",
            "application": row["application_name"] or "",
            "state": "waiting" if row["blocked_by"] else row["state"] or "",
            "seconds": row["seconds"] or 0,
            "blocked_by": row["blocked_by"],
            "text": without_values(row["query"] or ""),
        }
        for row in rows
    ]


def lock_problem(queries: list[Json]) -> str:
    """Return why applications are stuck, or "". It has no statement, because more people can read a check's output."""
    waiting = [row for row in queries if row["blocked_by"] and row["seconds"] >= LOCK_PROBLEM_S]
    if not waiting:
        return ""
    blockers = {pid for row in queries for pid in row["blocked_by"]}
    roots = blockers - {row["pid"] for row in queries if row["blocked_by"]}
    holder = min(roots or blockers)
    return (
        f"queries have waited over {LOCK_PROBLEM_S}s for a lock that session {holder} holds. "
        f"`nomadpy postgres status` lists them. To end that session, run: SELECT pg_terminate_backend({holder})"
    )
