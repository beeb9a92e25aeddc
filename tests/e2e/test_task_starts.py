"""Many tasks start concurrently, and none fails for a reason of the agent's own. NOMADPY_LONG=1 starts 200."""

from collections import Counter

import pytest

from nomadpy.demo.client import until
from tests.support import selection
from tests.support.real_cluster import (
    TERMINAL,
    contained,
    group,
    isolated,
    job,
    real_cluster,
    shell,
)

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.needs_root]

COUNTS = (120, 60, 20) if selection.LONG else (20, 8, 2)
NO_RETRIES = {
    "RestartPolicy": {"Attempts": 0, "Mode": "fail"},
    "ReschedulePolicy": {"Attempts": 0, "Unlimited": False},
}
HAS_API_SOCKET = 'test -S "$NOMAD_SECRETS_DIR/api.sock"'


def test_a_burst_of_tasks_starts_without_a_failure(docker, image):
    tasks = shell(HAS_API_SOCKET), isolated(HAS_API_SOCKET), contained(image, HAS_API_SOCKET)
    groups = [
        group(task, name=task["Driver"], count=count, **NO_RETRIES)
        for task, count in zip(tasks, COUNTS, strict=True)
    ]
    with real_cluster(docker, servers=1, clients=1) as cluster:
        cluster.any_api.put("/v1/jobs", {"Job": job("burst", *groups, kind="batch")})

        def finished():
            return [alloc for alloc in cluster.allocs("burst") if alloc["ClientStatus"] in TERMINAL]

        until(
            lambda: len(finished()) == sum(COUNTS),
            seconds=400,
            what="all tasks to finish",
            every_s=1,
        )
        statuses = Counter(alloc["ClientStatus"] for alloc in finished())
        assert statuses == {"complete": sum(COUNTS)}, cluster.explain("burst")
