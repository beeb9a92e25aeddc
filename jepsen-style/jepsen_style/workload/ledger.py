"""Application workloads: record numbers in PostgreSQL, as the production drill does, while its host fails."""

import contextlib
import itertools
import subprocess
from abc import abstractmethod
from typing import ClassVar

from jepsen_style.fixtures.postgres import POSTGRES, copy_postgres, postgres_programs
from jepsen_style.workload.on_agents import QUICK_NODES, RESTART_SOON, OnAgents
from nomadpy.demo.client import until
from nomadpy.faults.checkers.ledger import check_ledger
from nomadpy.faults.checkers.result import Result, refuted
from nomadpy.faults.history import Call, History
from nomadpy.faults.workloads.base import CANARY, Outcome, Reads, Request
from nomadpy.faults.workloads.client import NodeClient, NotDoneError, OutcomeUnknownError
from nomadpy.runtime.entropy import Entropy

START_S = 120.0
QUERY_S = 10.0
# As on separate hosts with shared storage, PostgreSQL's own locks do not see a server on another node.
_START = """set -e
mount --bind "$STORAGE" /mnt
cd /mnt
chown 65534 .
unprivileged="setpriv --reuid 65534 --regid 65534 --clear-groups"
if [ ! -d data ]; then
    echo "$KIT_SECRET" >password
    $unprivileged "$PROGRAMS/initdb" -U postgres --auth=md5 --pwfile=password --no-locale --no-sync data
    echo 'host all all all md5' >>data/pg_hba.conf
fi
rm -f data/postmaster.pid
exec $unprivileged "$PROGRAMS/postgres" -D data -h '*' -k '' -c dynamic_shared_memory_type=sysv "$@"
"""


class PostgresLedger(OnAgents):
    """The client and checks for any PostgreSQL deployment. A subclass provides `deploy`.

    Each write goes to a random node that accepts writes, so a deposed primary keeps getting them. Faults on one client
    node strike the current primary.
    """

    needs: ClassVar[frozenset[str]] = frozenset({"agents", "hosts", POSTGRES})
    configuration: ClassVar[dict[str, str]] = {"server": QUICK_NODES}
    pace_s: ClassVar[float] = 1.0
    fault_scale: ClassVar[float] = 4.0
    port: ClassVar[int] = 5432
    user: ClassVar[str] = "postgres"

    def __init__(self, prefix: str, reads: Reads = "default") -> None:
        super().__init__(prefix, reads)
        self._numbers = itertools.count(1)

    @abstractmethod
    def deploy(self, client: NodeClient) -> None:
        """Submit jobs that serve `port` on their nodes, to `user` with the password CANARY."""

    def set_up(self) -> None:
        with contextlib.closing(self.cluster.client(self.cluster.names[0], 30.0)) as client:
            self.deploy(client)
        self._run_sql_until("CREATE TABLE IF NOT EXISTS entries (number bigint NOT NULL)", START_S)

    def request(self, worker: int, source: Entropy) -> Request:  # noqa: ARG002
        # The kit's liveness and recovery checks need requests to the servers too.
        if source.uniform(0, 1) < 0.4:
            return Request(f="status")
        first = source.choice(self.cluster.agent_names)
        return Request(f="write", key=first, value=next(self._numbers))

    def perform(self, client: NodeClient, request: Request) -> Outcome:
        if request.f == "status":
            return Outcome(type="ok", value=len(client.rows("/v1/jobs", self.prefix)))
        if request.f == "read":
            try:
                rows = self._run_sql_until("SELECT number FROM entries", self.patience(START_S))
            except TimeoutError as error:
                raise NotDoneError(str(error)) from error
            return Outcome(type="ok", value=[int(row) for row in rows.split()])
        # The node's address, start time and timeline together identify one term of a primary.
        primary = self._run_sql(
            f"INSERT INTO entries VALUES ({int(request.value)}) RETURNING :'HOST', "  # noqa: S608
            "pg_postmaster_start_time(), left(pg_walfile_name(pg_current_wal_lsn()), 8)",
            first=request.key,
        )
        return Outcome(type="ok", value=primary)

    def learn(self, worker: int, request: Request, outcome: Outcome) -> None:  # noqa: ARG002
        if request.f == "write" and outcome.type == "ok":
            address, hosts = outcome.value.partition("|")[0], self.cluster.hosts
            self.cluster.preferred_targets = [n for n in hosts if hosts[n].address == address]

    def finals(self) -> list[Request]:
        return [Request(f="read")]

    def check(self, history: History) -> list[Result]:
        writes = history.calls("write")
        reads = [call for call in history.calls("read") if call.outcome == "ok"]
        unreadable = Result(checker="ledger", valid=False, summary="the database did not recover")
        stored = self._check_stored(history, reads[-1].done.value) if reads else unreadable
        return [stored, check_one_writer(writes)]

    def _check_stored(self, history: History, stored: list[int]) -> Result:
        return check_ledger(history.calls("write"), stored)

    def _run_sql(self, sql: str, first: str = "") -> str:
        names = sorted(self.cluster.agent_names, key=lambda name: name != first)
        env = {
            "PGHOST": ",".join(self.cluster.hosts[name].address for name in names),
            "PGPORT": str(self.port),
            "PGUSER": self.user,
            "PGPASSWORD": CANARY,
            "PGCONNECT_TIMEOUT": "2",
            "PGTARGETSESSIONATTRS": "read-write",
        }
        command = [f"{postgres_programs()}/psql", "-XqAt", "--set=ON_ERROR_STOP=1"]
        try:
            done = subprocess.run(
                command,
                input=sql,
                env=env,
                capture_output=True,
                text=True,
                timeout=QUERY_S,
                check=False,
            )
        except subprocess.TimeoutExpired as error:
            raise OutcomeUnknownError("timeout") from error
        if done.returncode:
            raise OutcomeUnknownError(done.stderr.partition("\n")[0])
        return done.stdout.strip()

    def _run_sql_until(self, sql: str, seconds: float) -> str:
        def attempt() -> list[str]:
            try:
                return [self._run_sql(sql)]
            except OutcomeUnknownError:
                return []

        return str(until(attempt, seconds=seconds, what="the database", every_s=0.5)[0])


class FencedLedger(PostgresLedger):
    """One server on a directory that every node can write, so only its lease prevents a second writer."""

    name: ClassVar[str] = "ledger"
    about: ClassVar[str] = "write to a fenced PostgreSQL server: one writer, and no lost write"
    runs_in_lab: ClassVar[bool] = True

    def deploy(self, client: NodeClient) -> None:
        for name in self.cluster.lab_hosts.keys() & self.cluster.agent_names:
            copy_postgres(self.cluster.lab_hosts[name])
        storage = self.cluster.folder / "shared-storage"
        storage.mkdir()
        job = self.job(
            "db",
            command=["unshare", "--mount", "--ipc", "/bin/sh", "-c", _START],
            env={"STORAGE": str(storage), "PROGRAMS": postgres_programs()},
            cpu=500,
            memory_mb=256,
            RestartPolicy=RESTART_SOON,
            Disconnect={"StopOnClientAfter": 10 * 10**9},
        )
        if error := self.register(client, job).error:
            raise RuntimeError(f"the database job was rejected: {error}")


def check_one_writer(writes: list[Call]) -> Result:
    """Check that no primary acknowledged a write that was sent after its successor's first acknowledgment."""
    acknowledged = sorted((c for c in writes if c.outcome == "ok"), key=lambda call: call.end_ns)
    first: dict[str, Call] = {}
    for call in acknowledged:
        own_first = first.setdefault(call.done.value, call)
        for other in first.values():
            if own_first.end_ns < other.end_ns < call.start_ns:
                reason = "a replaced primary acknowledged a write"
                return refuted("one-writer", "", (reason, [own_first, other, call]))
    gaps = (b.end_ns - a.end_ns for a, b in itertools.pairwise(acknowledged))
    outage_s = round(max(gaps, default=0) / 1e9, 1)
    return Result(
        checker="one-writer",
        valid=True if first else None,
        summary=f"primaries: {len(first)}, one at a time; the longest gap between writes was {outage_s} s",
        facts={"primaries": len(first), "longest_outage_s": outage_s},
    )
