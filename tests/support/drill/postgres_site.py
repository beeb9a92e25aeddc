"""A team that runs the tutorial's application and its database on the production drill's hosts."""

import itertools
import json
import os
import shlex
import shutil
import subprocess
import time

from jepsen_style.fixtures.postgres import base_image_archive

from nomadpy.demo.client import ApiError
from tests.support.docs.doc_blocks import ROOT
from tests.support.drill.drill_load import Stream
from tests.support.drill.production_checks import ledger_errors
from tests.support.waiting import wait

_NOTICE = 'Using context "team"'


class Team:
    """Works in the namespace `shop` with a deployer's token."""

    def __init__(self, site, environment):
        self.site = site
        if ca_file := environment.get("AWS_CA_BUNDLE"):
            environment = environment | {"AWS_CA_BUNDLE": shutil.copy(ca_file, site.console.home)}
        self._environment = shlex.join(f"{key}={value}" for key, value in environment.items())
        with base_image_archive().open("rb") as archive:
            site.console.feed("docker import - debian:trixie-slim", archive)
        shutil.copytree(ROOT / "docs/examples/visits", site.console.home / "visits")
        site.nomadpy("namespace apply shop")
        site.nomadpy("context share -namespace shop -role deployer team > ../team.context")
        site.console.run("nomadpy context import -name team - < team.context")

    def script(self, text):
        return f"export {self._environment} NOMADPY_CONTEXT=team; cd visits; {text}"

    def run(self, arguments, *, fails=False):
        command = self.script(f"nomadpy {arguments}")
        return self.site.type_in(self.site.console, command, fails=fails)

    def sql(self, statement, database="db"):
        command = f"nomadpy postgres psql {database} -qAtc {shlex.quote(statement)}"
        return self.site.console.run(self.script(command)).removeprefix(_NOTICE).strip()

    def register_shared_volume(self):
        """Register one directory as the volume `shared` on every node."""
        site = self.site
        directory = site.lab.shared / "shared"
        directory.mkdir()
        os.chown(directory, 5432, 5432)
        for node in site.get("/v1/nodes"):
            (site.project / "shared.hcl").write_text(
                f'type = "host"\nname = "shared"\nnamespace = "shop"\nnode_id = "{node["ID"]}"\nhost_path = "{directory}"\n'
                'capability {\naccess_mode = "single-node-writer"\nattachment_mode = "file-system"\n}'
            )
            site.nomadpy("volume register shared.hcl")

    def drop_table(self, name, database="db"):
        """Create and drop a table, and return a time at which it had the rows 1 to 1000."""
        self.sql(f"CREATE TABLE {name} AS SELECT generate_series(1, 1000) AS n", database)
        timestamp = self.sql("SELECT now()", database)
        self.sql(f"INSERT INTO {name} VALUES (0)", database)
        self.sql(f"DROP TABLE {name}", database)
        return timestamp

    def rows(self, table, database):
        return list(map(int, self.sql(f"TABLE {table} ORDER BY n", database).split()))

    def member(self, role):
        """Return the status row of a member of `db`."""

        def find():
            status = json.loads(
                self.site.console.run(self.script("nomadpy postgres status -json db"))
            )
            return next((row for row in status["Members"] if row["Role"] == role), None)

        return wait(find, f"a {role}")

    def primary(self):
        name = self.member("primary")["Node"]
        return next(host for host in self.site.hosts if host.name == name)

    def wait_for_health(self, state="healthy", reason=""):
        seen = set()

        def matches():
            health = self.site.get("/v1/job/db/health", namespace="shop")
            if (line := f"{health['State']}: {health['Reason']}") not in seen:
                seen.add(line)
                print(time.strftime("%X"), line)
            return health["State"] == state and reason in health["Reason"]

        wait(matches, f"the database to be {state} {reason}")

    def start_visits(self):
        self.visits = Stream(self._visit, lambda: [self.site.console], 0.2)
        self.visits.wait_until_steady()

    def _visit(self, host, number):
        name = "visits.example.org"
        command = ["curl", "-fsS", "--max-time", "3", "--noproxy", "*"]
        command += ["--cacert", self.site.ca_file]
        command += ["--resolve", f"{name}:443:{host.address}", f"https://{name}/{number}"]
        done = subprocess.run(command, capture_output=True, text=True)
        if done.returncode:
            raise ApiError(done.stderr)

    def outage_s(self, name, action, database="db"):
        """Return the longest gap between writes around an action, and check that none was lost."""
        self.visits.wait_until_steady()
        started = time.time() - 1
        action()
        self.visits.wait_until_steady()
        acknowledged = [visit for visit in self.visits.requests if not visit.error]
        stored = list(map(int, self.sql("SELECT substr(path, 2) FROM visits", database).split()))
        assert not ledger_errors([visit.number for visit in acknowledged], stored)
        gap_s = max(
            b.ended - a.ended for a, b in itertools.pairwise(acknowledged) if b.ended > started
        )
        print(f"{name}: writes paused for {gap_s:.1f}s; all {len(acknowledged)} are stored")
        return gap_s
