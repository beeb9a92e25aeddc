"""How `backup status` words the policy's intervals."""

import pytest

from nomadpy.cli.commands.backup import _show
from nomadpy.models.cluster.backups import BackupOverview, BackupSchedule, ClusterBackupPolicy
from nomadpy.runtime.units import SECOND


@pytest.mark.parametrize(
    ("interval_s", "words"),
    [
        (3600, "every hour"),
        (5400, "every 90 minutes"),
        (216000, "every 60 hours"),
        (10.5, "every 10.5 seconds"),
    ],
)
def test_intervals_are_exact_and_in_words(interval_s, words, capsys):
    schedule = BackupSchedule(interval=int(interval_s * SECOND))
    policy = ClusterBackupPolicy(enabled=True, url="s3://acme/prod", schedule=schedule)
    _show(BackupOverview(cluster_id="", policy=policy, items=[], warnings=[]))
    output = capsys.readouterr().out
    assert f"= {words}, keeping" in output
    assert "= every 7 days, within" in output
