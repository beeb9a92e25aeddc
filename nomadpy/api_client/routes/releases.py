"""The routes for the releases of stacks. Functions raise CliError."""

from collections.abc import Callable, Iterator
from typing import Any

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, ignoring_status
from nomadpy.api_client.monitoring.retrying_reads import RetryingReader
from nomadpy.api_client.views import view, views
from nomadpy.models.stacks.release import ReleaseResponse, StackRelease

_UNSUPPORTED = (404, 405, 501)


def submit_release(
    client: Client,
    namespace: str,
    body: dict[str, Any],
    on_unsupported: Callable[[str], None] = lambda _: None,
) -> ReleaseResponse | None:
    """Return None if the servers cannot take this release: they are too old, or it is too large or spans regions.

    on_unsupported: gets the reason in that case.
    """
    return _put(client, "/v1/releases", namespace, body, "submitting the release", on_unsupported)


def scale_stack(
    client: Client, namespace: str, body: dict[str, Any], on_unsupported: Callable[[str], None]
) -> ReleaseResponse | None:
    """Like `submit_release`, for a change of counts."""
    return _put(client, "/v1/releases/scale", namespace, body, "scaling", on_unsupported)


def _put(
    client: Client,
    path: str,
    namespace: str,
    body: dict[str, Any],
    doing: str,
    on_unsupported: Callable[[str], None],
) -> ReleaseResponse | None:
    try:
        response = client.put(path, body, {"namespace": namespace}, doing=doing)
    except ApiError as error:
        if error.code not in (*_UNSUPPORTED, 413):
            raise
        is_unknown_route = error.code in (404, 405)
        on_unsupported("they run an earlier version" if is_unknown_route else error.body.strip())
        return None
    return view(ReleaseResponse, response)


def stack_releases(client: Client, namespace: str, stack: str) -> list[StackRelease]:
    """Return the releases that the servers carried out, newest first."""
    with ignoring_status(*_UNSUPPORTED, 403):
        query = {"namespace": namespace, "stack": stack}
        return views(StackRelease, client.get("/v1/releases", query, doing="listing releases"))
    return []


def watch_release(client: Client, namespace: str, release_id: str) -> Iterator[StackRelease]:
    """Yield a release now, after each change, and at least once a second."""
    reader = RetryingReader(client, client.warn)
    index = 0
    while True:
        query = {"namespace": namespace, "index": index, "wait": "1s"}
        document, index = reader.get_indexed(
            f"/v1/release/{release_id}", query, doing="reading the release"
        )
        yield view(StackRelease, document)
