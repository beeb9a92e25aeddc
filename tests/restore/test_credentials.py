"""`cluster rotate-credentials` on a scripted cluster: wherever it stops, the lost laptop ends up with nothing current."""

import pytest
from msgspec.structs import replace

from nomadpy.api_client.client import Response
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.settings import resolve_settings
from nomadpy.backups import recovery_file
from nomadpy.backups.keys import next_keys
from nomadpy.provisioning.progress import Progress
from nomadpy.restore.credential_plan import RESUMABLE_NS
from nomadpy.restore.credentials import CredentialOptions, CredentialRotation
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.entropy import SystemEntropy
from tests.support.scripted_credentials import LOST_KEYS, ScriptedCredentials
from tests.support.scripted_hosts import Killed


def rotate(**options):
    """Return what is left to a person."""
    progress = Progress(lambda _: None)
    with CredentialRotation(
        resolve_settings({}), CredentialOptions(**options), progress
    ) as rotation:
        plan = rotation.plan()
        assert plan.describe()
        return "\n".join(rotation.apply(plan))


def interrupt(cluster, is_last_step):
    def check(step):
        if is_last_step(step):
            cluster.is_killed = True
            raise Killed

    cluster.after_step = check
    with pytest.raises(Killed):
        rotate()
    cluster.is_killed, cluster.after_step = False, lambda _: None


def check_is_finished(cluster):
    assert cluster.exposed() == set()
    assert cluster.is_enabled
    assert cluster.files() == [cluster.recovery]
    assert cluster.recovery.keys.includes(LOST_KEYS)
    assert [row["SecretID"] for row in cluster.acl_tokens] == [resolve_settings({}).token]


def test_a_rerun_finishes_a_rotation_that_stopped_after_any_step(monkeypatch, tmp_path):
    whole = ScriptedCredentials(monkeypatch, tmp_path / "whole")
    rotate()
    check_is_finished(whole)
    for count in range(1, len(whole.steps) + 1):
        cluster = ScriptedCredentials(monkeypatch, tmp_path / str(count))
        cluster.is_lost_key_revoked = True
        interrupt(cluster, lambda _, cluster=cluster, count=count: len(cluster.steps) == count)
        assert "ci, thief" in rotate()
        check_is_finished(cluster)


def test_a_second_run_replaces_everything_again(monkeypatch, tmp_path):
    cluster = ScriptedCredentials(monkeypatch, tmp_path)
    rotate()
    first = cluster.secrets()
    rotate()
    check_is_finished(cluster)
    assert first & cluster.secrets() == {"new-secret"}


def test_a_resumed_rotation_does_not_repeat_its_finished_steps(monkeypatch, tmp_path):
    cluster = ScriptedCredentials(monkeypatch, tmp_path)
    interrupt(cluster, lambda step: "renew" in step)
    before = cluster.secrets() - {cluster.site_key}
    rotate()
    assert before < cluster.secrets()


@pytest.mark.parametrize("cause", ["backups ran", "a day passed"])
def test_finished_steps_are_repeated_if_their_secrets_may_have_leaked(cause, monkeypatch, tmp_path):
    cluster = ScriptedCredentials(monkeypatch, tmp_path)
    interrupt(cluster, lambda step: "keyring/rotate" in step)
    cluster.lost |= cluster.secrets()
    if cause == "backups ran":
        cluster.is_enabled = True
    else:
        later_ns = SystemClock.now_ns() + RESUMABLE_NS
        monkeypatch.setattr(SystemClock, "now_ns", staticmethod(lambda: later_ns))
    rotate()
    check_is_finished(cluster)


def test_the_keys_of_a_rotation_that_the_lost_laptop_began_are_not_used(monkeypatch, tmp_path):
    cluster = ScriptedCredentials(monkeypatch, tmp_path)
    begun = next_keys([LOST_KEYS], SystemEntropy())
    path = tmp_path / "copy.json"
    recovery_file.write(path, replace(cluster.recovery, keys=begun, is_unconfirmed=True))
    cluster.lost.add(begun.state_key)
    rotate(recovery_file=str(path))
    check_is_finished(cluster)


def test_an_outdated_file_in_the_home_directory_is_named(monkeypatch, tmp_path):
    cluster = ScriptedCredentials(monkeypatch, tmp_path)
    recovery_file.write(outdated := tmp_path / "nomadpy-recovery-c.json", cluster.recovery)
    assert f"Delete {outdated}" in rotate(recovery_file=str(tmp_path / "new.json"))


def test_backups_that_were_off_get_new_keys_and_stay_off(monkeypatch, tmp_path):
    cluster = ScriptedCredentials(monkeypatch, tmp_path)
    cluster.is_enabled = False
    assert "Backups are off" in rotate()
    assert not cluster.is_enabled
    assert cluster.exposed() == set()


def test_a_ca_that_cannot_be_rotated_is_left_to_a_person(monkeypatch, tmp_path):
    cluster = ScriptedCredentials(monkeypatch, tmp_path)
    cluster.lost.remove("ca")
    cluster.responses["/v1/cluster/ca-rotation"] = Response(409, {}, b"it is federated")
    with pytest.raises(CliError, match="add -force"):
        rotate()
    assert "Replace the CA, whose key may be in a backup: it is federated" in rotate(force=True)
    assert cluster.join_tokens == []


def test_pool_tokens_are_named_in_the_plan_and_after_a_resumed_rotation(monkeypatch, tmp_path):
    cluster = ScriptedCredentials(monkeypatch, tmp_path)
    with CredentialRotation(resolve_settings({}), CredentialOptions()) as rotation:
        assert 'launch templates of node pool "workers"' in str(rotation.plan().describe())
    interrupt(cluster, lambda step: "ca-rotation" in step)
    assert "cluster token create -pool workers" in rotate()


@pytest.mark.parametrize(
    ("variables", "options", "error"),
    [
        ({"NOMAD_TOKEN": "ci"}, {}, "saved in a context"),
        ({"AWS_SECRET_ACCESS_KEY": ""}, {}, "AWS_SECRET_ACCESS_KEY"),
        ({}, {"recovery_file": "/missing/file.json"}, "Cannot write"),
    ],
)
def test_bad_input_changes_nothing(variables, options, error, monkeypatch, tmp_path):
    cluster = ScriptedCredentials(monkeypatch, tmp_path)
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    with pytest.raises(CliError, match=error):
        rotate(**options)
    assert cluster.steps == []
