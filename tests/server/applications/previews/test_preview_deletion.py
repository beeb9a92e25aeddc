"""What the deletion of an expired preview removes, and in which order."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from nomadpy.feature_state.releases.commands import StackDelete
from nomadpy.models.jobs.preview import preview_name
from nomadpy.models.stacks.variables import MARKER_PREFIX, lock_path, record_path
from nomadpy.server.applications.previews.expiry import PreviewExpiry

NAME = preview_name("shop", "login")
MARKER = MARKER_PREFIX + NAME
OWN = [f"nomad/jobs/{NAME}-web", record_path(NAME), lock_path(NAME)]


async def deleted(jobs=(), *, is_renewed=False):
    steps = []
    paths = [MARKER, *OWN, record_path(f"{NAME}x"), f"nomad/jobs/{NAME}x-web"]
    rows = [SimpleNamespace(namespace="n", path=path, modify_index=1) for path in paths]
    snapshot = Mock(
        jobs_by_prefix=lambda _, prefix: [Mock(id=job) for job in jobs if job.startswith(prefix)],
        variables=lambda _, prefix: [row for row in rows if row.path.startswith(prefix)],
        variable=lambda *_: Mock() if is_renewed else rows[0],
        host_volumes=lambda _: [
            SimpleNamespace(id=name, name=name) for name in ("shop-db", f"{NAME}-db", f"{NAME}x-db")
        ],
    )
    propose = AsyncMock(
        side_effect=lambda command: steps.append(
            command if isinstance(command, StackDelete) else command.path
        )
    )
    deregister = AsyncMock(side_effect=lambda _, call: steps.append((call.job_id, call.purge)))
    delete = AsyncMock(side_effect=lambda _, call: steps.append(call.id))
    services = Mock(core=Mock(snapshot=lambda: snapshot, propose=propose))
    duty = PreviewExpiry(services, Mock(deregister=deregister), Mock(delete=delete))
    await duty._delete(NAME, rows[0])
    return steps


async def test_jobs_are_purged_a_round_before_their_data():
    assert await deleted([f"{NAME}-web", "shop-web"]) == [(f"{NAME}-web", True)]


async def test_only_the_previews_own_data_is_deleted_and_its_marker_last():
    assert await deleted(["shop-web"]) == [
        OWN[0],
        f"{NAME}-db",
        *OWN[1:],
        StackDelete(namespace="n", name=NAME),
        MARKER,
    ]


@pytest.mark.parametrize("jobs", [[], [f"{NAME}-web"]])
async def test_a_renewed_preview_loses_nothing(jobs):
    assert await deleted(jobs, is_renewed=True) == []
