"""`backup enable` on real agents, with the real restic, and MinIO behind a private CA."""

import base64
import hashlib
import io
import json
import os
import subprocess
import tarfile
from pathlib import Path

import pytest

from nomadpy.backups import layout, recovery_file
from tests.support.s3_servers import ACCESS_KEY, SECRET_KEY, s3_server, volume_password
from tests.support.upgrade.joined_cluster import hosts
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

PACKS = "prod/volumes/default.volumes/present/data/"
CAPABILITIES = [{"AccessMode": "single-node-writer", "AttachmentMode": "file-system"}]


def create_volume(host, name):
    volume = {"Name": name, "PluginID": "mkdir", "RequestedCapabilities": CAPABILITIES}
    created = wait(lambda: host.api.put("/v1/volume/host/create", {"Volume": volume}))["Volume"]
    Path(created["HostPath"], "data").write_bytes(os.urandom(2 << 20))
    return created


def push_image(host, path):
    layer = bytes(1024)
    config = {
        "os": "linux",
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]},
    }
    manifest = [{"Config": "config.json", "Layers": ["layer.tar"]}]
    files = {
        "layer.tar": layer,
        "config.json": json.dumps(config).encode(),
        "manifest.json": json.dumps(manifest).encode(),
    }
    with tarfile.open(path, "w") as archive:
        for name, data in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(data)
            archive.addfile(entry, io.BytesIO(data))
    host.cli("image", "push", "-archive", path, "web")


def items(host):
    return {item["Name"] or item["Kind"]: item for item in host.api.get("/v1/backup")["Items"]}


def failed_tests(host):
    alerts = host.api.get("/v1/alerts?namespace=*")
    return {alert["Subject"] for alert in alerts if alert["Kind"] == "restore-test-failed"}


def test_one_command_protects_everything_and_damage_raises_an_alert(tmp_path):
    keyring = tmp_path / "keyring.key"
    keyring.touch(0o600)
    keyring.write_bytes(base64.b64encode(os.urandom(32)))
    config = f'keyring "file" {{\nactive = true\npath = "{keyring}"\n}}\n'
    with s3_server("minio", tls=True) as s3, hosts("127.0.83") as add:
        first, bucket, file = (
            add("first", config=config),
            s3.new_bucket(),
            tmp_path / "recovery.json",
        )
        first.set_up("init")
        volume = create_volume(first, "present")
        push_image(first, tmp_path / "image.tar")
        assert {item["Status"] for item in items(first).values()} == {"unprotected"}

        enable = ("backup", "enable", "-recovery-file", file, f"s3://{bucket}/prod")
        wrong = s3.environment | {"AWS_SECRET_ACCESS_KEY": "wrong"}
        assert "SignatureDoesNotMatch" in first.cli(*enable, status=1, **wrong)
        assert not file.exists()
        print(first.cli(*enable, **s3.environment))
        statuses = {name: item["Status"] for name, item in items(first).items()}
        assert statuses == dict.fromkeys(("state", "present", "images", "repository"), "ok")
        assert file.stat().st_mode & 0o077 == 0

        assert 'keyring "file"' in first.run("backup", "verify", file, status=1)
        first.cli("backup", "recovery-file", "-keyring-file", keyring, file)

        # The standard restic reads a volume with nothing but the recovery file.
        recovery = recovery_file.read(file)
        repository = f"{layout.restic_repository(recovery.storage)}/default.volumes/present"
        restic = [
            "restic",
            "--no-cache",
            "--cacert",
            s3.environment["AWS_CA_BUNDLE"],
            "-r",
            repository,
        ]
        password = volume_password(recovery.keys.password, "default.volumes/present")
        variables = os.environ | s3.environment | {"RESTIC_PASSWORD": password}
        subprocess.run(
            [*restic, "restore", "latest", "--target", tmp_path / "copy"], env=variables, check=True
        )
        assert (
            next(tmp_path.glob("copy/*/data")).read_bytes()
            == Path(volume["HostPath"], "data").read_bytes()
        )

        oldest = recovery_file.snapshots(recovery)[0]

        # A server that joins later inherits the policy, and the file outlasts a key rotation.
        second = add("second", config=config)
        second.join(first, "server")
        first.cli("operator", "root", "keyring", "rotate", "-full", "-now")
        transfer = f"/v1/operator/raft/transfer-leadership?address={second.address}:4647"
        wait(lambda: first.api.put(transfer))
        wait(lambda: first.api.get("/v1/status/leader").startswith(second.address))
        packs = {key: s3.get(bucket, key) for key in s3.keys(bucket) if key.startswith(PACKS)}
        saved = items(first)["state"]["BackupTime"]
        create_volume(first, "future")
        print(first.cli("backup", "run"))
        assert saved < items(first)["future"]["BackupTime"] < items(first)["state"]["BackupTime"]
        assert "The recovery file works" in first.run("backup", "verify", file)

        assert "from first, second" in first.cli(*enable, "-test-interval=30s", **s3.environment)
        assert recovery_file.read(file) == recovery
        key = max(packs, key=lambda key: len(packs[key]))
        s3.put(bucket, key, packs[key][:1000] + bytes(16) + packs[key][1016:])
        wait(lambda: failed_tests(first) == {"volume/present", "repository"}, "alerts", seconds=300)
        print(items(first)["present"]["Detail"], items(first)["repository"]["Detail"], sep="\n")
        first.cli("backup", "status", status=2)
        s3.put(bucket, key, packs[key])
        wait(lambda: not failed_tests(first), "the alerts to clear", seconds=300)

        print(
            first.cli(
                "backup",
                "enable",
                "-test-interval=24h",
                "-test-disk=1MiB",
                "-keep-hourly=1",
                "-keep-daily=0",
                "-keep-weekly=0",
            )
        )
        assert oldest not in recovery_file.snapshots(recovery)
        assert first.cli("volume", "backup", "list", "present").count("scheduled") == 3
        assert items(first)["present"]["Status"] == "untested"
        assert not list(first.data_dir.rglob("restore-test"))
        visible = (
            first.log()
            + second.log()
            + first.cli("cluster", "settings")
            + first.cli("backup", "status", "-json")
        )
        for secret in (ACCESS_KEY, SECRET_KEY, recovery.keys.password, recovery.keys.state_key):
            assert secret not in visible

        moved = (*enable[:-1], f"s3://{bucket}/moved")
        assert "-force" in first.cli(*moved, status=1, **s3.environment)
        print(first.cli(*moved, "-force", "-test-disk=1GiB", **s3.environment))
        assert {item["Status"] for item in items(first).values()} == {"ok"}
        assert recovery_file.read(next(tmp_path.glob("recovery-old-*"))) == recovery

        print(first.cli("backup", "disable", "-yes"))
        assert items(first)["present"]["Status"] == "unprotected"
        assert "scheduled" in first.cli("volume", "backup", "list", "present")


def test_rotated_keys_survive_a_failure_and_the_restore_of_an_old_snapshot(tmp_path):
    with s3_server("minio") as s3, hosts("127.0.84") as add:
        host, bucket = add("first"), s3.new_bucket()
        file, stolen = tmp_path / "recovery.json", tmp_path / "stolen.json"
        host.set_up("init")
        data = Path(create_volume(host, "present")["HostPath"], "data")
        original = data.read_bytes()
        push_image(host, tmp_path / "image.tar")
        host.cli("backup", "enable", "-recovery-file", file, f"s3://{bucket}", **s3.environment)
        stolen.write_bytes(file.read_bytes())
        first_backup = host.cli("volume", "backup", "create", "present").split()[-1]
        host.cli("operator", "snapshot", "save", tmp_path / "old.snap")
        rotate = ("backup", "rotate-keys", "-recovery-file", file)

        data.parent.rename(tmp_path / "away")
        print(printed := host.cli(*rotate, status=2))
        assert "not finished:\n  volume default/present" in printed
        assert "The recovery file works" in host.run("backup", "verify", file)
        keys = recovery_file.read(file).keys
        (tmp_path / "away").rename(data.parent)
        host.restart(host.software)
        data.write_bytes(b"new")
        wait(lambda: items(host)["present"]["Status"] != "failing", "the volume", seconds=120)
        print(printed := host.cli(*rotate))
        assert "The keys are replaced" in printed
        assert recovery_file.read(file).keys == keys
        assert keys.earlier == [recovery_file.read(stolen).keys]
        assert "has replaced this recovery file" in host.run("backup", "verify", stolen, status=1)
        assert not [secret for secret in (keys.password, keys.state_key) if secret in host.log()]

        host.cli("operator", "snapshot", "restore", tmp_path / "old.snap")
        wait(lambda: "rotate-keys" in str(host.api.get("/v1/alerts")), "the alert", seconds=120)
        print(host.cli("backup", "status", status=2))
        before = s3.keys(bucket)
        assert "read-only" in host.cli("volume", "backup", "create", "present", status=1)
        assert s3.keys(bucket) == before
        assert "The keys are replaced" in host.cli(*rotate)
        assert recovery_file.read(file).keys.earlier == keys.generations

        host.cli("volume", "backup", "restore", "present", first_backup)
        assert data.read_bytes() == original
