"""Which problems count as consequences of a lost host."""

import pytest

from nomadpy.runtime.units import SECOND
from nomadpy.server.alerts.tracker import Tracker
from nomadpy.server.kernel.problems import Condition


@pytest.mark.parametrize(("healthy_s", "incidents"), [(range(20, 60), 1), (range(0), 2)])
def test_a_job_that_recovered_before_the_loss_joins_the_hosts_incident(healthy_s, incidents):
    job = Condition("job-unhealthy", "job/db", "shop").problem("warning", "", "", wait_s=60)
    host = Condition("node-lost", "host/db1").problem("critical", "", "", wait_s=15)
    host = host._replace(affects=frozenset({"shop"}))
    tracker, alerts = Tracker(), {}
    for now_s in range(5, 180, 5):
        problems = [job] * (now_s not in healthy_s) + [host] * (now_s >= 60)
        alerts = tracker.update(alerts, problems, [], now_s * SECOND)
    assert len(alerts) == 2
    assert len({alert.incident for alert in alerts.values()}) == incidents
