"""Celery acknowledges a task before it runs, so by default a killed worker loses the tasks that it has started."""

import pytest

from tests.support.docker_daemon import IMAGE
from tests.support.docs.doc_blocks import ROOT
from tests.support.faults.order_project import unpack_debian

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

OPTIONS = """
schedule: kill=worker@4s
write: POST /$CHAOS_ID
verify: GET /
rate: 2
settle: 1s
"""
REDIS = (
    "busybox ln -sf /usr/bin/redis-check-rdb /redis-server; exec /redis-server --protected-mode no"
)


@pytest.fixture(scope="module")
def debian(tmp_path_factory):
    return unpack_debian(tmp_path_factory.mktemp("debian"))


def deploy(project, debian):
    def service(command, root, **fields):
        libraries = [f"{root}/usr/{name}:/{name}:ro" for name in ("lib", "lib64")]
        return {
            "image": IMAGE,
            "command": command,
            "init": True,
            "volumes": ["./app.py:/app.py:ro", f"{root}/usr:/usr:ro", *libraries],
            "deploy": {"restart_policy": {"delay": "1s"}},
            **fields,
        }

    worker = "/usr/bin/python3 -m celery -A app worker --pool threads --concurrency 16"
    route = {"x-nomadpy-expose": "celery.example:8000"}
    app = project("celery")
    app.write("app.py", (ROOT / "tests/support/faults/celery_app.py").read_text())
    app.write("nomadpy-chaos.yaml", OPTIONS)
    app.define(
        {
            "redis": service(["sh", "-c", REDIS], "", expose=[6379]),
            "web": service("/usr/bin/python3 /app.py", debian, depends_on=["redis"], **route),
            "worker": service(worker, debian, depends_on=["redis"]),
        }
    )
    app.cli("up")
    return app


def test_a_killed_worker_loses_tasks_by_default_in_five_runs(project, debian):
    app = deploy(project, debian)
    for _ in range(5):
        printed = app.cli("chaos", "-yes", "-verify-timeout=30s", status=1)
        assert "acknowledged writes were lost" in printed
        assert "worker or its caller seems to acknowledge" in printed
