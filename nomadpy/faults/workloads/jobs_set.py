"""A workload that treats jobs as a set: register, sometimes purge, and list."""

from typing import ClassVar

from nomadpy.faults.checkers.result import Result
from nomadpy.faults.checkers.set_full import check_set
from nomadpy.faults.history import History
from nomadpy.faults.workloads.base import Outcome, Reads, Request, Workload
from nomadpy.faults.workloads.client import NodeClient, NotDoneError, OutcomeUnknownError
from nomadpy.runtime.entropy import Entropy

MOST = 150


class JobsSet(Workload):
    """Uses jobs with a count of 0, which load only the servers. Each registration requires the job to be new."""

    name: ClassVar[str] = "jobs-set"
    about: ClassVar[str] = "register and purge jobs with EnforceIndex: none is lost or resurrected"

    def __init__(self, prefix: str, reads: Reads = "default") -> None:
        super().__init__(prefix.replace("/", "-"), reads)
        self._sequence = 0
        self._jobs_by_worker: dict[int, list[int]] = {}

    def request(self, worker: int, source: Entropy) -> Request:
        worker_jobs = self._jobs_by_worker.setdefault(worker, [])
        roll = source.uniform(0, 1)
        is_full = sum(map(len, self._jobs_by_worker.values())) > MOST
        if worker_jobs and roll < (0.6 if is_full else 0.2):
            return Request(f="remove", value=worker_jobs.pop(0))
        if roll < 0.6:
            return Request(f="read")
        self._sequence += 1
        return Request(f="add", value=self._sequence)

    def perform(self, client: NodeClient, request: Request) -> Outcome:
        if request.f == "read":
            return self._list(client)
        job_id = f"{self.prefix}-{request.value}"
        if request.f == "remove":
            response = client.send("DELETE", f"/v1/job/{job_id}", query={"purge": "true"})
        else:
            body = {"Job": empty_job(job_id), "EnforceIndex": True, "JobModifyIndex": 0}
            response = client.send("PUT", "/v1/jobs", body)
        if response.status == 200:
            # 0 if an earlier attempt removed the job at an unknown index.
            return Outcome(type="ok", version=int(response.body["JobModifyIndex"]) or None)
        return Outcome(type="fail", error=f"{response.status} {response.body}")

    def _list(self, client: NodeClient) -> Outcome:
        try:
            query = {"prefix": f"{self.prefix}-", **self._query()}
            response = client.send("GET", "/v1/jobs", query=query)
        except OutcomeUnknownError as error:
            raise NotDoneError(f"not read: {error}") from error
        if response.status != 200:
            raise NotDoneError(f"{response.status} {response.body}")
        elements = sorted(int(row["ID"].rpartition("-")[2]) for row in response.body)
        return Outcome(type="ok", value=elements, version=response.index)

    def learn(self, worker: int, request: Request, outcome: Outcome) -> None:
        if request.f == "add" and outcome.type == "ok":
            self._jobs_by_worker[worker].append(request.value)

    def finals(self) -> list[Request]:
        return [Request(f="read")]

    def check(self, history: History) -> list[Result]:
        return [check_set(history)]

    def clean(self, client: NodeClient) -> int:
        return remove_jobs(client, f"{self.prefix}-")


def remove_jobs(client: NodeClient, prefix: str) -> int:
    """Purge all jobs with this ID prefix, and return their count."""
    rows = client.rows("/v1/jobs", prefix)
    for row in rows:
        client.send("DELETE", f"/v1/job/{row['ID']}", query={"purge": "true"})
    return len(rows)


def empty_job(job_id: str) -> dict[str, object]:
    """A job whose only group has a count of 0."""
    task = {"Name": "none", "Driver": "raw_exec", "Config": {"command": "/bin/true"}}
    return {
        "ID": job_id,
        "Name": job_id,
        "Type": "service",
        "Datacenters": ["*"],
        "TaskGroups": [{"Name": "none", "Count": 0, "Tasks": [task]}],
    }
