"""This version restores a cluster from the bucket and the recovery file that a release wrote."""

import shlex

import pytest
from jepsen_style.lab.lab import running_lab

from tests.support.drill import disaster
from tests.support.drill.laptop import Laptop
from tests.upgrade import record_recovery

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]


@pytest.mark.parametrize(
    "recording", sorted(record_recovery.RECORDED.iterdir()), ids=lambda file: file.name[:7]
)
def test_the_stack_is_restored_rolled_back_and_backed_up_again(recording, tmp_path):
    recorded = record_recovery.extract(recording, tmp_path / "user")
    read = shlex.join(["nomadpy", *record_recovery.IN_SERVICE, record_recovery.READ])
    with running_lab(tmp_path) as lab, record_recovery.serving_bucket(recorded / "bucket", "minio"):
        laptop = Laptop(lab, "empty")
        recovery = (recorded / "recovery.json").read_bytes()
        (laptop.project / disaster.RECOVERY_FILE).write_bytes(recovery)
        host = laptop.rent_server("new")
        host.write("/etc/nomadpy/own.hcl", record_recovery.docker_settings())

        laptop.type_in(f"nomadpy {disaster.restore_command([host])}")
        assert laptop.type_in(read).split()[-4:] == ["backed-up", "second", "70:640", "recorded"]
        laptop.type_in("nomadpy stack rollback notes")
        assert laptop.type_in(read).split()[-4:] == ["backed-up", "first", "70:640", "recorded"]
        laptop.type_in("nomadpy backup run")
