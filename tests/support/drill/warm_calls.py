"""A stream of warm runs from the laptop. The workers are containers, and their ledger is outside the cluster."""

import collections
import json
import sys

from tests.support.waiting import wait

_GATE = "ledger"
_JOB = """
job "echo" {
  type = "batch"
  parameterized {
    meta_required = ["number"]
  }
  runs {
    workers {
      min  = 3
      port = 9000
      path = "/cgi-bin/echo"
    }
  }
  constraint {
    distinct_hosts = true
  }
  task "echo" {
    driver = "docker"
    config {
      image   = "IMAGE"
      command = "httpd"
      args    = ["-f", "-p", "9000", "-h", "/www"]
    }
    env {
      LEDGER = "LEDGER_URL"
    }
    resources {
      cpu    = 50
      memory = 32
    }
  }
}
"""
_DOCKERFILE = """
FROM ledger-base:local
COPY echo /www/cgi-bin/echo
RUN chmod +x /www/cgi-bin/echo
"""
_WORKER = """#!/bin/sh
[ "$REQUEST_METHOD" = POST ] || exec printf 'Content-Type: text/plain\\r\\n\\r\\n'
number=$(head -c "$CONTENT_LENGTH" | tr -dc 0-9)
response=$number,$(cat /proc/sys/kernel/random/uuid)
wget -qO /dev/null "$LEDGER/$response" || exec printf 'Status: 500 No ledger\\r\\n\\r\\n'
sleep 1
printf 'Content-Type: text/plain\\r\\n\\r\\n%s' "$response"
"""
_CALLER = """
import itertools, json, os
from nomadpy import sdk

client = sdk.Client()
numbers = itertools.takewhile(lambda _: not os.path.exists("stop"), itertools.count())
items = (dict(meta=dict(number=str(n)), idempotency_key=f"key-{n}") for n in numbers)
finished = list(client.map("echo", items, max_pending=12))
for n, run in enumerate(finished):
    again = client.start_run("echo", meta=dict(number=str(n)), idempotency_key=f"key-{n}")
    assert again == run, f"the result of {run} changed to {again}"
with open("responses.json", "w") as file:
    json.dump([(run.id, run.instances[0].tasks[0].stdout) for run in finished], file)
"""


class WarmCalls:
    """Each host has a worker. An execution's response is its run's number and a random ID, which it records first."""

    def __init__(self, site, server):
        self._site = site
        self._server = server
        self._gate = server.gates[_GATE]
        self._directory = site.project / "echo"
        self._caller = None

    def start(self, pool):
        """Deploy the workers, and call them until `check`."""
        self._directory.mkdir()
        self._directory.chmod(0o777)
        for name, text in (("Dockerfile", _DOCKERFILE), ("echo", _WORKER), ("call.py", _CALLER)):
            (self._directory / name).write_text(text)
        self._site.laptop.type_in("docker build -qt echo:local echo")
        job = _JOB.replace("IMAGE", self._site.push_image("echo:local"))
        job = job.replace("LEDGER_URL", f"{self._server.url}/hold/{_GATE}")
        (self._directory / "echo.hcl").write_text(job)
        self._site.nomadpy("job run echo/echo.hcl")
        self._gate.set()
        command = f"cd echo && {sys.executable} call.py"
        self._caller = pool.submit(self._site.laptop.attempt, command, "2>&1")
        for host in self._site.hosts:
            self._next_execution_on(host)

    def hold_a_run_on(self, host):
        """Stop every worker in the middle of a run until `release`, and return the execution on this host."""
        self._next_execution_on(host)
        # That execution sleeps for a second, so the next one finds the gate closed.
        earlier = len(self._server.tasks_at(_GATE, host))
        self._gate.clear()
        return self._next_execution_on(host, earlier)

    def release(self):
        self._gate.set()

    def _next_execution_on(self, host, earlier=None):
        if earlier is None:
            earlier = len(self._server.tasks_at(_GATE, host))

        def later():
            assert not self._caller.done(), self._caller.result().stdout
            return self._server.tasks_at(_GATE, host)[earlier:]

        return wait(later, f"a warm run on {host.name}")[-1]

    def stop(self):
        (self._directory / "stop").touch()

    def check(self, interrupted=None):
        """Stop calling, and compare the results with the ledger. interrupted: an execution that never responded."""
        self.stop()
        done = self._caller.result()
        assert done.returncode == 0, done.stdout
        results = json.loads((self._directory / "responses.json").read_text())
        executions = collections.defaultdict(list)
        for response, _ in self._server.arrivals[_GATE]:
            executions[_number_of(response)].append(response)
        assert sorted(executions) == list(range(len(results)))
        for number, (_, response) in enumerate(results):
            assert response in executions[number]
        if interrupted:
            assert results[_number_of(interrupted)][1] != interrupted
        newest = self._site.get("/v1/job/echo/runs?per_page=1000")
        assert [run["ID"] for run in newest] == [run_id for run_id, _ in results[::-1]][:1000]
        repeated = sum(len(responses) > 1 for responses in executions.values())
        print(f"{len(results)} warm runs have one result each; {repeated} executed more than once")


def _number_of(response):
    return int(response.partition(",")[0])
