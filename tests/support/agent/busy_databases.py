"""Databases that move money between accounts: `busy_databases.py ENGINE run|check DIRECTORY`.

`run` creates `ready` in the directory once the load starts. `check` recovers a copy, runs the engine's integrity check, checks
that the books balance, and prints the number of transfers. Servers listen only on Unix sockets.
"""

import contextlib
import glob
import mmap
import os
import random
import shutil
import sqlite3
import subprocess
import sys
import tempfile
import time
from pathlib import Path

ACCOUNTS = 50_000
NOBODY = 65534


def sh(*command, **options):
    return subprocess.run(command, check=True, text=True, stdout=subprocess.PIPE, **options).stdout


@contextlib.contextmanager
def serving(command, probe, **options):
    with subprocess.Popen(command, stdout=sys.stderr, **options) as server:
        try:
            while subprocess.run(probe, capture_output=True).returncode:
                assert server.poll() is None, "the server did not start"
                time.sleep(0.1)
            yield
        finally:
            server.terminate()


def transfers():
    Path("ready").touch()
    while True:
        yield random.randrange(1, ACCOUNTS), random.randrange(1, ACCOUNTS)


def feed(command, template):
    client = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, text=True)
    for pair in transfers():
        client.stdin.write(template.format(*pair))


def ledger_tables(numbers):
    return "".join(
        f"CREATE TABLE {name} (id INT PRIMARY KEY, n INT, pad CHAR(200)); CREATE INDEX {name}_n ON {name} (n);"
        f"INSERT INTO {name} SELECT seq, 0, '{'x' * 200}' FROM {numbers};"
        for name in ("debits", "credits")
    )


TRANSFER = "BEGIN; UPDATE debits SET n = n + 1 WHERE id = {}; UPDATE credits SET n = n + 1 WHERE id = {}; COMMIT;\n"
TOTALS = "SELECT (SELECT sum(n) FROM debits), (SELECT sum(n) FROM credits)"


def postgres(is_check, sockets):
    os.environ["PATH"] = f"{max(glob.glob('/usr/lib/postgresql/*/bin'))}:{os.defpath}"
    os.environ.update(PGHOST=sockets, PGUSER="nobody", PGDATABASE="postgres", PGDATA="db")
    psql = ["psql", "-qAt", "-F ", "-vON_ERROR_STOP=1"]
    if not is_check:
        sh("initdb", "--data-checksums", "--no-sync", "--wal-segsize=1")
    Path("db/postmaster.pid").unlink(missing_ok=True)
    server = ["postgres", "-k", sockets, "-h", "", "--fsync=off"]
    with serving(server, [*psql, "-c", "SELECT 1"]):
        if is_check:
            sh("pg_amcheck", "--install-missing", "--heapallindexed")
            return sh(*psql, input=TOTALS).split()
        sh(*psql, input=ledger_tables(f"generate_series(1, {ACCOUNTS}) seq"))
        subprocess.Popen(["sh", "-c", r"printf 'CHECKPOINT \\watch 0.01\n' | psql -q >/dev/null"])
        return feed(psql, TRANSFER)


def mariadb(is_check, sockets):
    options = [
        *("--no-defaults", f"--datadir={Path.cwd()}/db", "--innodb-log-file-size=4M"),
        *("--innodb-buffer-pool-size=8M", "--innodb-flush-log-at-trx-commit=2"),
    ]
    Path("db/bank").mkdir(parents=True, exist_ok=True)
    client = ["mariadb", "--no-defaults", "-N", f"--socket={sockets}/s", "bank"]
    server = ["/usr/sbin/mariadbd", *options, "--skip-networking", "--skip-grant-tables"]
    with serving([*server, f"--socket={sockets}/s"], [*client, "-e", "SELECT 1"]):
        if is_check:
            report = sh(*client, input="CHECK TABLE debits, credits")
            assert report.count("status\tOK") == 2, report
            return sh(*client, input=TOTALS).split()
        sh(*client, input=ledger_tables(f"seq_1_to_{ACCOUNTS}"))
        return feed(client, TRANSFER)


def sqlite(is_check, _sockets):
    db = sqlite3.connect("db", isolation_level=None)
    if is_check:
        assert db.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        return db.execute(TOTALS).fetchone()
    numbers = f"(WITH RECURSIVE s(seq) AS (SELECT 1 UNION SELECT seq + 1 FROM s LIMIT {ACCOUNTS}) SELECT * FROM s)"
    db.executescript(
        "PRAGMA journal_mode=WAL; PRAGMA synchronous=OFF; PRAGMA wal_autocheckpoint=50;"
    )
    db.executescript(ledger_tables(numbers))
    for pair in transfers():
        db.executescript(TRANSFER.format(*pair))
    return None


def redis(is_check, sockets):
    client = ["redis-cli", "-e", "-s", f"{sockets}/s"]
    server = f"redis-server --port 0 --unixsocket {sockets}/s --appendonly yes --auto-aof-rewrite-min-size 100kb"
    # Debian's redis-tools has the server under this name.
    with serving(server.split(), [*client, "DBSIZE"], executable=shutil.which("redis-check-rdb")):
        if not is_check:
            return feed(client, "MULTI\nHINCRBY debits {} 1\nHINCRBY credits {} 1\nEXEC\n")
        totals = [sum(map(int, sh(*client, "HVALS", key).split())) for key in ("debits", "credits")]
    sh("redis-check-aof", "appendonlydir/appendonly.aof.manifest")
    return totals


def mapped(is_check, _sockets):
    ledgers = []
    for name in ("debits", "credits"):
        with Path(name).open("a+b") as file:
            file.truncate(ACCOUNTS * 256)
            ledgers.append(memoryview(mmap.mmap(file.fileno(), 0)).cast("q")[::32])
    if is_check:
        debits, credits = map(sum, ledgers)
        # One transfer can be half done.
        return debits, credits + (debits > credits)
    for pair in transfers():
        for ledger, account in zip(ledgers, pair, strict=True):
            ledger[account] += 1
    return None


ENGINES = {engine.__name__: engine for engine in (postgres, mariadb, sqlite, redis, mapped)}


def main(engine, action, directory):
    os.chdir(directory)
    os.chown(".", NOBODY, NOBODY)
    os.setgid(NOBODY)
    os.setuid(NOBODY)
    with tempfile.TemporaryDirectory(dir=os.environ["SOCKETS"]) as sockets:
        os.environ["TMPDIR"] = sockets
        debits, credits = ENGINES[engine](action == "check", sockets)
    assert debits == credits, f"{debits} debits, but {credits} credits"
    print(debits)


if __name__ == "__main__":
    main(*sys.argv[1:])
