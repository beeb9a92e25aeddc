"""Runs that wait in a job's queue behind one that is held in the middle of its work."""

from tests.support.waiting import wait

COUNT = 6
_GATE = "queue"
_JOB = """
job "queued" {
  type = "batch"
  parameterized {
    meta_required = ["number"]
    max_running   = 1
  }
  task "work" {
    driver = "docker"
    config {
      image   = "IMAGE"
      command = "wget"
      args    = ["-qO-", "GATE_URL/${NOMAD_META_number}"]
    }
    resources {
      cpu    = 50
      memory = 32
    }
  }
}
"""


class QueuedRuns:
    """Each execution records its run's number on a server outside the cluster."""

    def __init__(self, site, server):
        self._site = site
        self._server = server

    def submit(self):
        """Fill the queue, and return once the first run is executing."""
        job = _JOB.replace("IMAGE", self._site.push_image("ledger-base:local"))
        job = job.replace("GATE_URL", f"{self._server.url}/hold/{_GATE}")
        (self._site.project.parent / "queued.hcl").write_text(job)
        self._site.nomadpy("job run ../queued.hcl")
        for number in range(COUNT):
            self._dispatch(number)
        wait(self._executed, "the first run")

    def finish(self):
        """Let the runs proceed, and check that each executes once, in order, and keeps its idempotency key."""
        assert self._executed() == [0]
        self._server.gates[_GATE].set()
        wait(lambda: self._states() == ["succeeded"] * COUNT, "every run to succeed")
        for number in range(COUNT):
            self._dispatch(number)
        assert self._states() == ["succeeded"] * COUNT
        assert self._executed() == list(range(COUNT))

    def _dispatch(self, number):
        flags = f"-detach -meta number={number} -idempotency-token key-{number}"
        self._site.nomadpy(f"job dispatch {flags} queued")

    def _states(self):
        return [run["State"] for run in self._site.get("/v1/job/queued/runs")]

    def _executed(self):
        return [int(number) for number, _ in self._server.arrivals[_GATE]]
