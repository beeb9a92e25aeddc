"""A server backs up to S3, is lost, and comes back from the bucket."""

import json

import pytest

from tests.support.s3_servers import ACCESS_KEY, SECRET_KEY, s3_server
from tests.support.upgrade.joined_cluster import hosts
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

CONFIG = """
log_level = "debug"
snapshot_agent {{
  interval = "2s"
  retain   = 1000
  local_storage {{
    path = "{directory}/local"
  }}
  aws_storage {{
    s3_bucket           = "backups"
    s3_endpoint         = "{endpoint}"
    access_key_id       = "{access_key}"
    secret_access_key   = "{secret_key}"
    encryption_key_file = "{directory}/backup.key"
  }}
}}
"""
URL = "s3://backups/nomad-snapshot/"


@pytest.mark.parametrize("kind", ["moto", pytest.param("minio", marks=pytest.mark.long)])
def test_a_lost_cluster_is_restored_from_an_encrypted_backup(kind, tmp_path):
    with s3_server(kind) as s3, hosts("127.0.37") as add:
        config = CONFIG.format(
            directory=tmp_path, endpoint=s3.endpoint, access_key=ACCESS_KEY, secret_key=SECRET_KEY
        )
        server, key_file = add("lost", config=config), tmp_path / "backup.key"
        server.run("operator", "snapshot", "keygen", key_file)
        server.set_up("init", "-server")
        server.api.put("/v1/var/db", {"Items": {"password": "hunter2"}})

        def backups():
            return server.api.get("/v1/cluster/status")["Backups"]

        wait(
            lambda: backups()[0]["LastSnapshot"] and backups()[1]["Failing"], "a failure of S3 only"
        )
        assert "NoSuchBucket" in server.cli("cluster", "status")
        s3.client.create_bucket(Bucket="backups")
        wait(lambda: backups()[1]["LastSnapshot"] and not backups()[1]["Failing"], "a backup")
        assert "NoSuchBucket" in backups()[1]["LastError"]

        verify = ("operator", "snapshot", "verify", "-json", "-config", server.config_dir, URL)
        report = json.loads(server.run(*verify))
        assert (report["Encrypted"], report["Variables"]) == (True, 1)
        assert report["CAExpiry"]
        visible = server.log() + json.dumps([server.api.get("/v1/agent/self"), backups()])
        for secret in (ACCESS_KEY, SECRET_KEY, key_file.read_text().split()[-1]):
            assert secret not in visible

        server.api.delete("/v1/var/db")
        server.cli(
            "operator", "snapshot", "restore", "-config", server.config_dir, report["Snapshot"]
        )
        assert server.api.get("/v1/var/db")["Items"] == {"password": "hunter2"}

        server.stop()
        successor = add("successor")
        restore = ("-restore", report["Snapshot"], "-backup-key", key_file)
        successor.set_up("init", "-server", *restore, **s3.environment)
        assert (successor.token, successor.ca_file.read_text()) == (
            server.token,
            server.ca_file.read_text(),
        )
        assert successor.api.get("/v1/var/db")["Items"] == {"password": "hunter2"}
