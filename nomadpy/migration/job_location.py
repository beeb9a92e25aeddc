"""One job in one of the two clusters, as a move starts, watches and stops it."""

from email.utils import parsedate_to_datetime

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.monitoring.retrying_reads import RetryingReader
from nomadpy.migration.reading import Json, one_of, rows_of
from nomadpy.runtime.units import SECOND

_ENDED = ("complete", "failed")


class JobLocation:
    """Reads are retried while the cluster is unreachable. Methods raise CliError."""

    def __init__(self, client: Client, namespace: str, job_id: str, label: str) -> None:
        """label: where the job is, such as "in the source"."""
        self.label = label
        self._client = client
        self._id = job_id
        self._path = f"/v1/job/{escaped(job_id)}"
        self._query = {"namespace": namespace}
        self._reader = RetryingReader(client, client.warn)

    def read(self, below: str = "") -> Json | None:
        """Return the job or, with a path such as /health, one of its resources."""
        return self._reader.retry(lambda: one_of(self._client, self._path + below, self._query))

    def is_started(self) -> bool:
        """Whether the job exists and is not stopped."""
        job = self.read()
        return job is not None and not job["Stop"]

    def last_started_version(self) -> Json | None:
        """Return the job as it was before it was stopped. Stopping also disables its scaling policies."""
        versions = (self.read("/versions") or {}).get("Versions") or []
        return next((version for version in versions if not version["Stop"]), None)

    def start(self) -> None:
        """Start the stored job, unless it is running."""
        job = self._require()
        if job["Stop"]:
            body = {"Job": {**job, "Stop": False}, "EnforceIndex": True}
            body["JobModifyIndex"] = job["JobModifyIndex"]
            self._client.put("/v1/jobs", body, self._query, doing=f"starting the job {self.label}")

    def restore(self) -> None:
        """Undo `stop` with a revert, which keeps the job's source file and scaling policies."""
        job = self._require()
        if job["Stop"] and (version := self.last_started_version()):
            body = {"JobID": self._id, "JobVersion": version["Version"]}
            body["EnforcePriorVersion"] = job["Version"]
            doing = f"starting the job {self.label}"
            self._client.put(f"{self._path}/revert", body, self._query, doing=doing)
        else:
            self.start()

    def stop(self) -> None:
        """Stop the job without purging it, unless it is stopped."""
        if self.is_started():
            self._client.delete(self._path, self._query, doing=f"stopping the job {self.label}")

    def unfinished_allocations(self) -> list[str]:
        """Return those that may be running, including any whose node was lost before it confirmed the stop."""
        stop_index = (self.read() or {}).get("JobModifyIndex", 0)
        return [
            alloc["ID"][:8]
            for alloc in self._rows(f"{self._path}/allocations")
            if alloc["ClientStatus"] not in _ENDED
            and (alloc["ClientStatus"] != "lost" or alloc["ModifyIndex"] > stop_index)
        ]

    def is_serving(self) -> bool:
        """Whether every allocation that should run does, and none is waiting for its deployment's verdict."""
        allocs = self._rows(f"{self._path}/allocations")
        wanted = [
            a for a in allocs if a["DesiredStatus"] == "run" and a["ClientStatus"] not in _ENDED
        ]
        is_deploying = (self.read("/deployment") or {}).get("Status") in ("pending", "running")
        return (
            bool(wanted)
            and not is_deploying
            and all(a["ClientStatus"] == "running" for a in wanted)
        )

    def unfinished_runs(self) -> list[str]:
        """Return the IDs of its periodic and dispatched children that have not ended."""
        return [child["ID"] for child in self._children() if child["Status"] != "dead"]

    def last_launch_ns(self) -> int:
        """Return the scheduled time of its latest periodic child, or 0."""
        times = (child["ID"].rpartition("/periodic-")[2] for child in self._children())
        return max((int(time) for time in times if time.isdigit()), default=0) * SECOND

    def now_ns(self) -> int:
        """Return the cluster's own time, rounded down to a second."""
        response = self._reader.retry(lambda: self._client.raw("GET", "/v1/status/leader"))
        try:
            return int(parsedate_to_datetime(response.headers.get("date", "")).timestamp()) * SECOND
        except ValueError as cause:
            raise CliError(
                f"Cannot read the time {self.label}. Check whether a proxy removes the Date header."
            ) from cause

    def _children(self) -> list[Json]:
        rows = self._rows("/v1/jobs", prefix=f"{self._id}/")
        return [row for row in rows if row["ParentID"] == self._id]

    def _rows(self, path: str, **query: str) -> list[Json]:
        return self._reader.retry(lambda: rows_of(self._client, path, self._query | query))

    def _require(self) -> Json:
        if (job := self.read()) is None:
            raise CliError(
                f'Job "{self._id}" no longer exists {self.label}. Register it there again, and repeat the command.'
            )
        return job
