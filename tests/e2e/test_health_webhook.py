"""The health webhook with real servers: an undelivered event outlives its leader, and secrets stay out of sight."""

import json

import pytest

from nomadpy.demo.client import until
from tests.support.real_cluster import group, job, real_cluster, shell
from tests.support.webhook_receiver import receiving

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

SECRETS = ("path-secret", "query-secret", "header-secret")
SETTINGS = """server {
  health_webhook {
    url     = "http://%s/hook/path-secret?key=query-secret"
    headers = { X-Signature = "header-secret" }
  }
}
log_level = "DEBUG"
"""


def test_a_new_leader_delivers_the_same_event_and_no_secret_is_logged() -> None:
    with (
        receiving() as receiver,
        real_cluster(servers=3, clients=1, server_extra=SETTINGS % receiver.address) as cluster,
    ):
        # The HTTP library quotes the URL in its error for an invalid response.
        receiver.status = 0
        cluster.any_api.put(
            "/v1/jobs", {"Job": job("web", group(shell("true")), Datacenters=["nowhere"])}
        )
        until(
            lambda: any("health webhook failed" in server.log_text() for server in cluster.servers),
            seconds=60,
            what="a failed delivery",
        )
        first = receiver.requests[0]
        cluster.wait_leader(seconds=60).kill()
        receiver.status = 204

        def accepted() -> list[dict]:
            return [request.event for request in receiver.requests if request.status == 204]

        until(
            lambda: any(event["Health"]["State"] == "blocked" for event in accepted()),
            seconds=120,
            what="the new leader to deliver",
        )
        assert accepted()[0] == first.event
        assert first.path == "/hook/path-secret?key=query-secret"
        assert first.headers["X-Signature"] == "header-secret"
        assert first.headers["Idempotency-Key"] == first.event["ID"]
        assert first.headers["Content-Type"] == "application/json"
        reported = json.dumps(cluster.any_api.get("/v1/agent/self"))
        logs = "".join(server.log_text() for server in cluster.servers)
        assert [secret for secret in SECRETS if secret in reported + logs] == []
