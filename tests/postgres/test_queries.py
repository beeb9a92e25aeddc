"""A member reports slow and waiting queries, and what blocks them, without their values."""

import contextlib
import json
import subprocess

import pytest

from nomadpy.postgres.image.member import monitor, queries
from tests.support.vault.real_vault import Postgres
from tests.support.waiting import wait


@pytest.mark.parametrize(
    ("statement", "shown"),
    [
        ("SELECT * FROM t2 WHERE id = $1", "SELECT * FROM t2 WHERE id = $1"),
        ("ALTER ROLE a PASSWORD 'hunter2'", "ALTER ROLE a PASSWORD ..."),
        ("SELECT E'it\\'s hunter2', 5", "SELECT E ..."),
        ("DO $x$ hunter2 $x$", "DO ..."),
        ("UPDATE cards SET pin=4242", "UPDATE cards SET pin= ..."),
        ("/* user:hunter2 */ -- hunter2\n LOCK  orders", "LOCK orders"),
        ("/* /* nested */ hunter2 */ LOCK orders", " ..."),
        ("LOCK orders -- hunter2", "LOCK orders ..."),
    ],
)
def test_a_statement_is_shown_up_to_its_first_value(statement, shown):
    assert queries.without_values(statement) == shown


@pytest.mark.real_time
@pytest.mark.slow
def test_a_locked_table_names_the_session_that_holds_it(monkeypatch):
    monkeypatch.setattr(queries, "LOCK_PROBLEM_S", queries.SLOW_S)
    with Postgres() as server, contextlib.ExitStack() as sessions:
        url = f"postgresql://admin:admin@127.0.0.1:{server.port}/postgres"
        psql = [server.programs / "psql", "-XqAt", url]

        def session(script):
            pipe = subprocess.PIPE
            process = sessions.enter_context(
                subprocess.Popen(psql, stdin=pipe, stdout=pipe, text=True)
            )
            sessions.callback(process.kill)
            process.stdin.write(f"{script}\n")
            process.stdin.flush()
            return process

        def observe():
            activity = json.loads(subprocess.check_output([*psql, "-c", monitor._ACTIVITY]))
            return activity if len(activity["queries"]) == 3 else None

        holder = session(
            "CREATE TABLE orders (card text); BEGIN; LOCK orders; SELECT pg_advisory_lock(1), pg_backend_pid();"
        )
        holder_pid = int(holder.stdout.readline().partition("|")[2])
        session("INSERT INTO orders VALUES ('hunter2');")
        session("SELECT pg_advisory_lock(1);")
        activity = wait(observe, "the waiting queries")
    rows = queries.summarize(activity["queries"])
    assert (rows[0]["pid"], rows[0]["state"]) == (holder_pid, "idle in transaction")
    assert {(row["state"], row["text"], *row["blocked_by"]) for row in rows[1:]} == {
        ("waiting", "INSERT INTO orders VALUES ( ...", holder_pid),
        ("active", "SELECT pg_advisory_lock( ..."),
    }
    assert f"pg_terminate_backend({holder_pid})" in monitor.activity_problems(activity)["locks"]
