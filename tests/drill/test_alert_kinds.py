"""Cause every kind of problem on real hosts, and watch its alert appear and clear.

The problems overlap, because some must last ten minutes. Conditions that take an hour run on virtual time, in
tests/server/alerts/test_problems.py.
"""

import contextlib
import json

import pytest

from nomadpy.models.cluster.alerts import KINDS
from tests.support.drill import alert_problems as problems
from tests.support.waiting import wait_for_none

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

# The alerts of each problem, as "kind severity subject", with a part of their cause.
PROBLEMS = {
    problems.volume_without_backups: {"volume-not-backed-up warning volume/uploads": "no backup"},
    problems.stuck_run: {"periodic-run-missed warning job/export": "has not finished"},
    problems.failed_image_backup: {"image-backup-failed warning image/second": "no key"},
    problems.unreachable_receiver: {"channel-failing warning channel/watchdog": "refused"},
    problems.failed_volume_backups: {
        f"volume-backup-failed critical volume/{name}": "no key" for name in ("invoices", "photos")
    },
    problems.full_volume: {"volume-full critical volume/small": "20 of 20 MiB"},
    problems.blocked_job: {"job-unhealthy critical job/oversized": "is blocked"},
    problems.crashed_instance: {"job-unhealthy warning job/pair": "is degraded"},
    problems.rolled_back_deployment: {"deployment-failed warning job/released": "rolling back"},
    problems.failed_run: {"job-unhealthy warning job/report": "last run"},
    problems.failing_route: {"ingress-errors critical service/api": "100%"},
    problems.expiring_ingress_certificate: {
        "ingress-certificate critical certificate/shop.example": "Valid until"
    },
    problems.expiring_agent_certificate: {"agent-certificate warning host/manual": "expires on"},
    problems.damaged_backup: {"restore-test-failed critical state": "decryption failed"},
    problems.read_only_snapshot_directory: {"snapshot-failed critical snapshots": "Read-only"},
    problems.skewed_clock: {"clock-skew warning host/guarded": "differs from the leader's"},
    problems.nearly_full_disk: {"disk-full warning host/guarded": "free"},
    problems.blocked_tunnel: {
        "tunnel-broken critical host/console": "Cannot reach guarded",
        "tunnel-broken critical host/storage": "Cannot reach guarded",
        "tunnel-broken critical host/guarded": "console",
    },
}
LOST_HOST = {
    "node-lost critical host/guarded": "The node is",
    "server-lost critical host/guarded": "not responding",
    "no-failure-tolerance warning servers": "2 of 3",
}


def wait_for_exactly(site, expected):
    def differences():
        manual = site.console.attempt(f"nomadpy alerts -json -address {problems.MANUAL_CLUSTER}")
        if manual.returncode:
            return [manual.stdout]
        causes = {
            "{Kind} {Severity} {Subject}".format(**alert): alert["Cause"]
            for alert in site.get("/v1/alerts", namespace="*") + json.loads(manual.stdout)
        }
        return [
            f"{alert}: expected {expected.get(alert)!r}, got {causes.get(alert)!r}"
            for alert in expected | causes
            if alert not in expected or expected[alert] not in causes.get(alert, "")
        ]

    wait_for_none(differences, seconds=900)
    site.nomadpy("alerts")


def gauge(site, metric, **labels):
    (value,) = (
        row["Value"]
        for row in site.get("/v1/metrics")["Gauges"]
        if row["Name"] == f"nomad.nomad.{metric}" and labels.items() <= row["Labels"].items()
    )
    return value


def test_every_kind_of_problem_raises_its_alert_until_it_is_repaired(empty_site):
    site = empty_site
    expected = {alert: cause for alerts in PROBLEMS.values() for alert, cause in alerts.items()}
    # These take many minutes or a writer that cannot be paused, so they are raised in virtual time.
    simulated = {"ingress-slow", "volume-replica-behind", "volume-backup-inconsistent"}
    simulated |= {"release-slow", "release-unproven", "job-avoids-node", "results-deleted-early"}
    simulated.add("worker-replaced")
    in_other_drills = {"volume-failed-over", "job-failed-over"}
    in_other_drills.add("dependency-failed")  # See test_dependencies.py.
    in_other_drills.add("disk-abandoned")  # See tests/agent/volumes/test_abandoned_disks.py.
    in_other_drills.add("file-not-saved")  # See tests/e2e/test_written_files.py.
    in_other_drills |= {
        "out-of-memory",
        "memory-pressure",
        "process-limit",
        "disk-saturated",
        "cpu-throttled",
    }
    in_other_drills |= {"host-cloned", "volume-outdated", "volume-missing", "release-failed"}
    assert {
        alert.split()[0] for alert in expected | LOST_HOST
    } == KINDS.keys() - simulated - in_other_drills
    problems.prepare(site)
    with problems.backup_repository(site):
        with contextlib.ExitStack() as repairs:
            for problem in PROBLEMS:
                repairs.enter_context(problem(site))
            wait_for_exactly(site, expected)
            expiry_s = gauge(site, "ingress.certificate.expiration_seconds", name="shop.example")
            assert 23 * 3600 < expiry_s < 24 * 3600
            assert gauge(site, "snapshot_agent.age_seconds") > 120
        wait_for_exactly(site, {})
        assert gauge(site, "snapshot_agent.age_seconds") < 120
        site.guarded.power_off()
        wait_for_exactly(site, LOST_HOST)
        site.guarded.power_on()
        wait_for_exactly(site, {})
