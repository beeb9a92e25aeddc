"""The routes for the releases of stacks. Functions raise CliError."""

from collections.abc import Iterator
from typing import Any

from nomadpy.api_client.client import Client, Read, escaped
from nomadpy.api_client.errors import ignoring_status
from nomadpy.api_client.monitoring.retrying_reads import RetryingReader
from nomadpy.api_client.views import view, views
from nomadpy.models.stacks.release import ReleaseResponse, StackRelease
from nomadpy.models.stacks.stack import StoredStack


def submit_release(client: Client, namespace: str, body: dict[str, Any]) -> ReleaseResponse:
    """Submit a stack's jobs as one release in each of their regions."""
    query = {"namespace": namespace}
    response = client.put("/v1/releases", body, query, doing="submitting the release")
    return view(ReleaseResponse, response)


def roll_back(client: Client, namespace: str, body: dict[str, Any]) -> ReleaseResponse:
    """Submit the stored versions of an earlier release's jobs."""
    query = {"namespace": namespace}
    return view(
        ReleaseResponse, client.put("/v1/releases/rollback", body, query, doing="rolling back")
    )


def release_versions(client: Client, namespace: str, name: str) -> dict[int, dict[str, list[int]]]:
    """Return the versions of each job by release number. The stack must be in the servers' table."""
    path = f"/v1/stack/{escaped(name)}/versions"
    listed = client.get(path, {"namespace": namespace}, doing="reading the stack")
    return {int(number): jobs for number, jobs in listed.items()}


def note_promotion(client: Client, namespace: str, name: str, release: int, target: str) -> None:
    """Record in a stack's history where one of its releases was promoted to."""
    path = f"/v1/stack/{escaped(name)}/promotions"
    body = {"Release": release, "Target": target}
    client.put(path, body, {"namespace": namespace}, doing="recording the promotion")


def scale_stack(client: Client, namespace: str, body: dict[str, Any]) -> ReleaseResponse:
    """Submit a change of counts as one release."""
    response = client.put("/v1/releases/scale", body, {"namespace": namespace}, doing="scaling")
    return view(ReleaseResponse, response)


def stored_stack(client: Client, namespace: str, name: str) -> StoredStack | None:
    """Return a stack with its history, or None if the servers' table does not have it."""
    # During a rolling upgrade, the server that responds may not know the method.
    with ignoring_status(403, 404, 501):
        path, query, _ = stack_read(namespace, name)
        return view(StoredStack, client.get(path, query, doing="reading the stack"))
    return None


def stack_read(namespace: str, name: str) -> Read:
    """Return the request that `stored_stack` sends."""
    return Read(f"/v1/stack/{escaped(name)}", {"namespace": namespace})


def delete_stack(client: Client, namespace: str, name: str) -> None:
    """Delete the history of a stack that has no jobs."""
    query = {"namespace": namespace}
    client.delete(f"/v1/stack/{escaped(name)}", query, doing="deleting the stack's history")


def stack_releases(client: Client, namespace: str, stack: str) -> list[StackRelease]:
    """Return the releases that the servers carried out, newest first."""
    with ignoring_status(403):
        query = {"namespace": namespace, "stack": stack}
        return views(StackRelease, client.get("/v1/releases", query, doing="listing releases"))
    return []


def watch_release(
    client: Client, namespace: str, release_id: str, region: str = ""
) -> Iterator[StackRelease]:
    """Yield a release now, after each change, and at least once a second. region: defaults to the client's."""
    reader = RetryingReader(client, client.warn)
    index = 0
    while True:
        query = {"namespace": namespace, "index": index, "wait": "1s"}
        if region:
            query["region"] = region
        document, index = reader.get_indexed(
            f"/v1/release/{release_id}", query, doing="reading the release"
        )
        yield view(StackRelease, document)
