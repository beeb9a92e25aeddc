"""Backups to MinIO with the guide's access policy, while the bucket hangs and its key is revoked."""

import contextlib
import json
import os
import re
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from types import SimpleNamespace
from unittest import mock

import pytest

from nomadpy.api_client.client import Client
from nomadpy.api_client.settings import resolve_settings
from nomadpy.backups import recovery_file
from nomadpy.local.backups import versioning_warning
from nomadpy.restore.application import plan_application
from nomadpy.restore.data import DataRestore
from tests.backups.test_backup_warnings import versioned_url
from tests.e2e.test_cluster_backups import create_volume, items
from tests.support.partners import partner
from tests.support.real_cluster import group, job, shell
from tests.support.s3_servers import ACCESS_KEY, SECRET_KEY, s3_server
from tests.support.upgrade.joined_cluster import CHECKOUT, hosts
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

OUTAGE = "is not responding"


def key(name):
    return {"AWS_ACCESS_KEY_ID": name, "AWS_SECRET_ACCESS_KEY": f"secret-of-{name}"}


def connected(host, events):
    address, ca_file = f"https://{host.address}:4646", str(host.ca_file)
    with mock.patch.dict(
        os.environ, NOMAD_ADDR=address, NOMAD_CACERT=ca_file, NOMAD_TOKEN=host.token
    ):
        return contextlib.closing(Client(resolve_settings({}), listener=events.append))


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    home = tmp_path_factory.mktemp("bucket")
    with s3_server("minio", region="eu-test-1") as s3, hosts("127.0.84") as add:
        url, host, file = versioned_url(s3), add("host"), home / "recovery.json"

        def accounts(action, *words):
            alias = s3.endpoint.replace("//", f"//{ACCESS_KEY}:{SECRET_KEY}@")
            program = partner("mc", "minio-client", from_path=False)
            variables = {"HOME": str(home), "MC_HOST_s3": alias, "MC_UPDATE": "off"}
            command = [program, "admin", "user", "svcacct", action, "s3", *words]
            subprocess.run(command, env=os.environ | variables, check=True)

        guide = (CHECKOUT / "docs/guide/backups.md").read_text()
        policy = re.search(r"```json\n(.*?)```", guide, re.DOTALL)[1]
        (home / "policy").write_text(
            policy.replace("production", "prod").replace("acme-backups", url.split("/")[2])
        )
        for name in ("first-key", "second-key"):
            login = (f"--access-key={name}", f"--secret-key=secret-of-{name}")
            accounts("add", ACCESS_KEY, *login, f"--policy={home}/policy")
        host.set_up("init")
        create_volume(host, "data")
        volumes = {"v": {"Name": "v", "Type": "host", "Source": "data"}}
        host.api.put(
            "/v1/jobs", {"Job": job("shop", group(shell("exec sleep 3600"), Volumes=volumes))}
        )
        enable = ("backup", "enable", "-recovery-file", file, url)
        host.cli(*enable, **s3.environment | key("first-key"))
        yield SimpleNamespace(s3=s3, host=host, file=file, accounts=accounts)


def test_the_guides_policy_allows_backups_and_protects_old_versions(site):
    assert {item["Status"] for item in items(site.host).values()} == {"ok"}
    storage = recovery_file.read(site.file).storage
    assert (storage.region, versioning_warning(storage)) == ("eu-test-1", "")


@pytest.mark.parametrize("secret", ["Password", "StateKey", "SecretAccessKey"])
def test_verify_rejects_a_damaged_secret(site, tmp_path, secret):
    document = json.loads(text := site.file.read_text())
    value = (document["Keys"] | document["Storage"])[secret]
    (tmp_path / "copy").write_text(text.replace(value, value[:-1]))
    error = site.host.run("backup", "verify", tmp_path / "copy", status=1)
    assert ("password for volumes" if secret == "Password" else "key") in error
    assert value[:-1] not in error


def test_commands_report_a_bucket_that_does_not_respond(site):
    host, now = site.host, f"{datetime.now(UTC):%FT%TZ}"
    with ThreadPoolExecutor(4) as pool:
        site.s3.process.send_signal(signal.SIGSTOP)
        try:
            run = pool.submit(host.cli, "backup", "run")
            listing = pool.submit(host.cli, "volume", "backup", "list", "data", status=1)
            plan = pool.submit(
                host.cli, "backup", "restore", "-dry-run", "-to", now, "shop", status=1
            )
            verify = pool.submit(host.run, "backup", "verify", site.file, status=1)
            assert OUTAGE in listing.result()
            assert OUTAGE in plan.result()
            assert "did not respond" in verify.result()
            wait(lambda: OUTAGE in items(host)["data"]["Detail"])
            assert OUTAGE in host.cli("backup", "status", status=2)
        finally:
            site.s3.process.send_signal(signal.SIGCONT)
        assert OUTAGE in run.result()
    assert items(host)["data"]["Status"] == "ok"


def test_a_restore_without_permission_is_rejected_as_a_restore(site, monkeypatch):
    host = site.host
    rules = 'namespace "default" {\npolicy = "read"\n}'
    host.api.put("/v1/acl/policy/reader", {"Name": "reader", "Rules": rules})
    token = host.api.put("/v1/acl/token", {"Type": "client", "Policies": ["reader"]})
    monkeypatch.setattr(host, "token", token["SecretID"])
    now = f"{datetime.now(UTC):%FT%TZ}"
    assert 'restoring "shop"' in host.cli(
        "backup", "restore", "-dry-run", "-to", now, "shop", status=1
    )


def test_restores_say_where_they_are_not_exact(site):
    host, warning = site.host, "symlink targets that are not UTF-8 (1)"
    route = f"/v1/volume/host/{items(host)['data']['ID']}"
    os.symlink(b"\xe9", f"{host.api.get(route)['HostPath']}/link")
    host.cli("job", "stop", "shop")
    backup_id = host.cli("volume", "backup", "create", "data").split()[-1]
    with connected(host, events := []) as client:
        plan_application(client, "shop", time.time_ns())
    assert any(warning in event for event in events)
    assert warning in host.api.put(f"{route}/restore?backup={backup_id}")["Warnings"]
    wait(lambda: not host.api.get(route)["Operation"]["Step"])


def test_a_recovery_file_works_with_a_new_key_once_its_own_is_revoked(site):
    host, verify = site.host, ("backup", "verify", site.file)
    site.accounts("rm", "first-key")
    assert f"rejected the access key from {site.file}" in host.run(*verify, status=1)
    assert "and also the one in" in host.run(*verify, status=1, **key("unknown"))
    assert "The recovery file works" in host.run(*verify, **key("second-key"))

    # `cluster restore` takes these steps once the snapshot, which has the revoked key, is running.
    with mock.patch.dict(os.environ, key("second-key")), connected(host, []) as client:
        DataRestore(client, None, None).update_storage(recovery_file.connect(site.file, print))
    host.cli("backup", "run")
