"""A temporary demo cluster. It is stopped and removed on Ctrl-C, but its logs are kept after a failure."""

import contextlib
import signal
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from nomadpy.demo.client import ApiError, until
from nomadpy.demo.cluster import LocalCluster
from nomadpy.demo.leftovers import end_processes_of, remove_folder
from nomadpy.models.statuses import CLIENT_TERMINAL


class Outcome:
    """The result of a demo. If `failed` is true, its logs were kept."""

    failed = False


@contextlib.contextmanager
def folder_of_demo() -> Iterator[tuple[Path, Outcome]]:
    """Provide a directory for the nodes. Errors in the block are printed instead of raised."""
    signal.signal(signal.SIGTERM, _interrupt)
    directory = Path(tempfile.mkdtemp(prefix="nomadpy-demo-"))
    outcome = Outcome()
    try:
        yield directory, outcome
    except KeyboardInterrupt:
        # Interrupted before the cluster started.
        print("Stopping.", flush=True)
    except (ApiError, RuntimeError, TimeoutError) as error:
        outcome.failed = True
        print(f"The demo failed: {error}\nThe logs are kept in {directory}", file=sys.stderr)
    finally:
        # The supervisors of stopped tasks would exit on their own, but only after several seconds.
        end_processes_of(directory)
        if not outcome.failed:
            remove_folder(directory)


@contextlib.contextmanager
def until_interrupted(cluster: LocalCluster) -> Iterator[None]:
    """Stop the jobs and nodes when the block is interrupted with Ctrl-C."""
    with cluster:
        try:
            yield
        except KeyboardInterrupt:
            print("Stopping.", flush=True)
        finally:
            stop_jobs(cluster)


def stop_jobs(cluster: LocalCluster) -> None:
    """Stop all jobs, because clients leave their tasks running when they shut down.

    If the cluster does not respond, this gives up and leaves the tasks to `end_processes_of`.
    """
    server = next((d for d in cluster.running() if d.role == "server"), None)
    if server is None:
        return
    api = cluster.api(server)

    def stopped() -> bool:
        # Listed every time, because a periodic job can launch a run until it is stopped.
        for job in api.get("/v1/jobs"):
            if not job["Stop"] and job["Status"] != "dead":
                api.delete(f"/v1/job/{job['ID']}")
        return all(a["ClientStatus"] in CLIENT_TERMINAL for a in api.get("/v1/allocations"))

    with contextlib.suppress(ApiError, TimeoutError):
        # The first attempt fails immediately if the cluster never came up.
        if not stopped():
            until(stopped, seconds=30, what="the tasks to stop")


def _interrupt(*_: object) -> None:
    raise KeyboardInterrupt
