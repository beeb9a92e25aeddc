"""The `backup` commands name the mistakes that would make a later restore fail."""

import msgspec
import pytest

from nomadpy.backups import layout, recovery_file
from nomadpy.backups.encryption import generate_key
from nomadpy.backups.s3 import backup_name
from nomadpy.cli.commands import backup
from nomadpy.cli.core.output import now_ns
from nomadpy.local import backups
from nomadpy.models.cluster.backups import EncryptionKeys, RecoveryFile, Storage
from tests.support.cli.faking import fake_agent, run
from tests.support.s3_servers import ACCESS_KEY, SECRET_KEY

CLUSTER_ID = "0123abcd-0000-0000-0000-000000000000"
HOUR_NS = 3600 * 10**9
EXPIRY = {
    "Status": "Enabled",
    "Filter": {"Prefix": ""},
    "NoncurrentVersionExpiration": {"NoncurrentDays": 30},
}


@pytest.fixture
def enable(s3, monkeypatch, capsys):
    """Return a function that runs `backup enable` against an agent that stores the destination, and returns stderr."""
    stored, keys = {}, {"StateKey": generate_key(), "Password": "example"}

    def configure(_, body):
        stored.update(body.get("Storage") or {})
        return {"Hosts": ["h1"], "Warnings": []}

    routes = {
        "GET /v1/backup": lambda *_: {
            "ClusterID": CLUSTER_ID,
            "Policy": {"URL": stored.get("URL", "")},
        },
        "PUT /v1/backup": configure,
        "GET /v1/backup/recovery-file": lambda *_: {
            "ClusterID": CLUSTER_ID,
            "Storage": stored,
            "Keys": keys,
        },
    }
    for name, value in s3.environment.items():
        monkeypatch.setenv(name, value)

    def command(*words):
        status, _, error = run(capsys, "backup", "enable", "-detach", *words)
        assert status == 0, error
        return error

    with fake_agent(routes, monkeypatch):
        yield command


def versioned_url(s3, **rule):
    bucket = s3.new_bucket()
    s3.client.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    rules = {"Rules": [EXPIRY | rule]}
    s3.client.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration=rules)
    return f"s3://{bucket}/prod"


def test_a_new_key_or_destination_makes_earlier_recovery_files_outdated(enable, s3, monkeypatch):
    url = versioned_url(s3)
    assert "recovery file" not in enable(url) + enable(url)
    assert enable("-keep-daily=3") == ""
    assert "lead to the former destination" in enable("-force", f"{url}2")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "another-secret")
    error = enable(f"{url}2")
    assert "former storage credentials" in error
    assert "another-secret" not in error
    assert SECRET_KEY not in error


def test_a_bucket_without_versioning_is_reported(enable, s3):
    assert "versioning is off" in enable(f"s3://{s3.new_bucket()}/prod")


@pytest.mark.parametrize(
    ("rule", "expires"),
    [
        ({}, True),
        ({"Filter": {"Prefix": "prod/"}}, True),
        ({"Filter": {"Prefix": "prod/state/"}}, False),
        ({"Filter": {"Tag": {"Key": "a", "Value": "b"}}}, False),
        ({"Status": "Disabled"}, False),
    ],
)
def test_versions_that_never_expire_or_that_the_key_can_delete_are_reported(s3, rule, expires):
    url = versioned_url(s3, **rule)
    warning = backups.versioning_warning(storage(s3, url))
    assert ("frees no space" not in warning) == expires
    assert "key can delete old versions" in warning
    assert not s3.keys(url.split("/")[2])


def test_versioning_that_cannot_be_read_does_not_pass_for_on(s3):
    assert "could not read" in backups.versioning_warning(storage(s3, "s3://no-such-bucket/a"))


@pytest.mark.parametrize("marker", [".git", "deploy/Dockerfile"])
def test_a_recovery_file_in_a_project_is_reported(enable, s3, tmp_path, marker):
    (tmp_path / "shop/deploy").mkdir(parents=True)
    (tmp_path / "shop" / marker).touch()
    path = tmp_path / "shop/deploy/recovery.json"
    assert "could be committed" in enable(f"-recovery-file={path}", versioned_url(s3))


def storage(s3, url):
    return Storage(
        url=url, endpoint=s3.endpoint, access_key_id=ACCESS_KEY, secret_access_key=SECRET_KEY
    )


def test_undelete_puts_back_what_one_node_removed_in_the_period(s3, tmp_path, capsys):
    bucket, path = s3.new_bucket(), tmp_path / "recovery.json"
    place = storage(s3, f"s3://{bucket}/prod")
    keys = EncryptionKeys(state_key=generate_key(), password="example")
    path.write_bytes(
        msgspec.json.encode(RecoveryFile(cluster_id=CLUSTER_ID, storage=place, keys=keys))
    )
    for name, node_id, age_hours in (
        ("a", "11111111-x", 1),
        ("b", "11111111-x", 3),
        ("c", "22222222-x", 1),
    ):
        s3.put(bucket, f"prod/trash/{now_ns() - age_hours * HOUR_NS}-{node_id}/volumes/{name}")
    for node_id, since, status in (
        ("1", "2h", 1),
        ("11111111", "soon", 1),
        ("33333333", "2h", 1),
        ("11111111", "2h", 0),
    ):
        flags = (f"-node={node_id}", f"-since={since}")
        assert run(capsys, "backup", "undelete", *flags, str(path))[0] == status
    assert [key for key in s3.keys(bucket) if "/trash/" not in key] == ["prod/volumes/a"]


@pytest.mark.parametrize(("age_hours", "is_reported"), [(2, False), (72, True)])
def test_verify_notices_a_destination_that_gets_no_more_backups(
    s3, tmp_path, monkeypatch, capsys, age_hours, is_reported
):
    bucket, path = s3.new_bucket(), tmp_path / "recovery.json"
    recovery = RecoveryFile(
        cluster_id=CLUSTER_ID,
        storage=storage(s3, f"s3://{bucket}/prod"),
        keys=EncryptionKeys(state_key=generate_key(), password="example"),
    )
    path.write_bytes(msgspec.json.encode(recovery))
    name = backup_name("state", now_ns() - age_hours * HOUR_NS, 1, CLUSTER_ID)
    s3.put(bucket, layout.directory(recovery.storage, layout.STATE) + name)
    monkeypatch.setattr(recovery_file, "download", lambda *_: True)
    monkeypatch.setattr(backup, "run_scratch_server", lambda *_, **__: {"Jobs": 1})
    status, _, error = run(capsys, "backup", "verify", str(path))
    assert (status, "saved 3 days ago" in error, bool(error)) == (0, is_reported, is_reported)
