"""What a restarted agent reports of services whose checks have yet to run again."""

import asyncio

import pytest

from nomadpy.agent.services.certificates import NodeProof
from nomadpy.agent.services.registrations import ServiceReports
from nomadpy.models.calls import ServiceReported
from nomadpy.models.jobs.service import ServiceRegistration
from nomadpy.runtime.entropy import SeededEntropy


class Servers:
    def __init__(self):
        self.received = []

    async def call(self, _method, request, **_options):
        self.received.append(
            {key: [r.status for r in rows] for key, rows in request.services.items()}
        )
        return ServiceReported(mark="1.1")


def rows(*statuses):
    return [ServiceRegistration(id="web", status=status) for status in statuses]


@pytest.mark.parametrize("result", [[""], ["failure"], []])
async def test_a_restored_service_is_not_reported_as_pending(result):
    servers, registered, settled = Servers(), asyncio.Event(), asyncio.Event()
    registered.set()
    reports = ServiceReports(
        servers,
        lambda: NodeProof(node_id="n", secret_id="s"),
        SeededEntropy("reports"),
        registered=registered,
        settled=settled.is_set,
    )
    async with asyncio.TaskGroup() as group:
        running = group.create_task(reports.run())
        await asyncio.sleep(1)
        settled.set()
        reports.put("restored", rows("pending"))
        reports.hear("1.1")
        reports.put("new", rows("pending"))
        await reports.until_known("new")
        reports.put("restored", rows(*result))
        await reports.until_known("restored")
        running.cancel()
    assert servers.received == [{"new": ["pending"]}, {"restored": result}]


async def test_a_task_that_stops_before_its_first_check_loses_its_traffic():
    servers, registered = Servers(), asyncio.Event()
    registered.set()
    reports = ServiceReports(
        servers,
        lambda: NodeProof(node_id="n", secret_id="s"),
        SeededEntropy("reports"),
        registered=registered,
        settled=lambda: False,
    )
    reports.put("restored", rows("pending"), is_resuming=True)
    reports.release("restored")
    reports.put("restored", rows("pending"), is_resuming=True)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(reports.run(), 1)
    assert servers.received == [{"restored": ["pending"]}]
