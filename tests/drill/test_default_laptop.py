"""The laptop that set up the default site is stolen with the recovery file. The steps run in order."""

import contextlib
import gzip
import hmac
import json
import os
import re
import shlex
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pyrage
import pytest
from jepsen_style.fixtures.postgres import base_image_archive

from tests.support.drill import disaster
from tests.support.drill.laptop import Laptop
from tests.support.s3_servers import minio_client, volume_password
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

ROTATE = f"cluster rotate-credentials -yes -recovery-file {disaster.RECOVERY_FILE}"


@pytest.fixture(scope="module")
def site(_site):
    base_image = base_image_archive()
    minio_client()
    site = _site.build_default()
    with base_image.open("rb") as archive:
        site.laptop.host.feed("docker import - debian:trixie-slim", archive)
    site.nomadpy("postgres create -memory 256 orders")
    site.nomadpy("postgres attach orders notes-web")
    sql(site, "CREATE TABLE orders AS SELECT 1 AS n")
    site.wait_for_image_copies()
    with disaster.enabled_backups(site, access_key="lost-key") as site.objects:
        site.stolen, site.stolen_keys = site.laptop, keys_in_file(site)
        site.early_rows = set(site.client.ledger)
        site.nomadpy("backup run")
        time.sleep(2)
        site.earlier = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        sql(site, "INSERT INTO orders VALUES (2)")
        yield site


def sql(site, statement):
    printed = site.nomadpy(f"postgres psql orders -qAtc {shlex.quote(statement)}")
    return re.findall(r"(?m)^\d+$", printed)


def keys_in_file(site):
    return json.loads((site.project / disaster.RECOVERY_FILE).read_text())["Keys"]


def stored_rows(site):
    return set(wait(site.writer.stored, "the site")) & set(site.writer.stored("uploads"))


def age_opens(site, key, keys):
    identity = pyrage.x25519.Identity.from_str(keys["StateKey"])
    try:
        return gzip.decompress(pyrage.decrypt(site.s3.get(site.bucket, key), [identity]))
    except pyrage.DecryptError:
        return b""


def restic(site, directory, keys, *words):
    environment = site.s3.environment
    repository = f"s3:{site.s3.endpoint}/{site.bucket}/{directory}"
    command = ["restic", "--no-cache", "--no-lock", "--cacert", environment["AWS_CA_BUNDLE"]]
    password = volume_password(keys["Password"], directory.split("/", 2)[2])
    done = subprocess.run(
        [*command, "-r", repository, *words],
        env=os.environ | environment | {"RESTIC_PASSWORD": password},
        capture_output=True,
        text=True,
    )
    return done.stdout + done.stderr


def pgbackrest_info(site, directory, keys):
    """Run the real pgBackRest on the stolen laptop, directly against the bucket."""
    options = {
        "type": "s3",
        "path": f"/{directory}",
        "s3-bucket": site.bucket,
        "s3-endpoint": site.s3.endpoint.removeprefix("https://"),
        "s3-uri-style": "path",
        "s3-region": "us-east-1",
        "s3-key": site.s3.environment["AWS_ACCESS_KEY_ID"],
        "s3-key-secret": site.s3.environment["AWS_SECRET_ACCESS_KEY"],
        "storage-verify-tls": "n",
        "cipher-type": "aes-256-cbc",
        "cipher-pass": hmac.digest(keys["Password"].encode(), b"postgres/default", "sha256").hex(),
    }
    variables = " ".join(
        f"-e PGBACKREST_REPO1_{name.upper().replace('-', '_')}={value}"
        for name, value in options.items()
    )
    done = site.stolen.host.attempt(
        f"docker run --rm --network host {variables} debian:trixie-slim pgbackrest info 2>&1"
    )
    return done.stdout


def test_a_new_laptop_ends_the_access_of_the_stolen_one(site):
    host = Laptop.host_with_checkout(site.lab, "second-laptop", 4)
    site.laptop = Laptop(site.lab, "notes", host, public_ca=site.registry.ca_file)
    site.project = site.laptop.project
    for server in site.hosts:
        server.write("/root/.ssh/authorized_keys", (host.home / ".ssh/id_ed25519.pub").read_text())
    site.nomadpy(f"context admin -use -ssh root@{site.hosts[2].address} prod")
    site.stolen.type_in("nomadpy job status")
    new_key = " ".join(map("=".join, site.s3.access_key("add", "new-key").items()))
    site.s3.access_key("rm", "lost-key")
    laptop = site.laptop

    opened = {}

    def read_snapshots():
        """Open each snapshot with the lost keys before a later one makes it expire."""
        for key in site.objects():
            if key.endswith(".snap.age") and key not in opened:
                with contextlib.suppress(site.s3.client.exceptions.NoSuchKey):
                    opened[key] = age_opens(site, key, site.stolen_keys)

    def kill_after(text):
        (laptop.host.home / "output").write_text("")
        with ThreadPoolExecutor() as pool:
            command = f"echo $$ >../pid; export {new_key}; exec nomadpy {ROTATE}"
            run = pool.submit(laptop.attempt, command, ">../output 2>&1")
            wait(lambda: run.done() or text in laptop.transcript, text, 300)
            assert not run.done(), laptop.transcript
            laptop.host.run("kill -9 $(cat pid)")
        print(laptop.transcript)
        read_snapshots()

    with site.step("Rotating the credentials"):
        kill_after("Step 2 of 3")
        assert "token" in site.stolen.type_in("nomadpy backup recovery-file", fails=True)
        kill_after("Backing up")
        keys = keys_in_file(site)
        assert "works" in site.nomadpy(f"backup verify {disaster.RECOVERY_FILE}")
        printed = laptop.type_in(f"{new_key} nomadpy {ROTATE}")
        assert "Resume the rotation" in printed
        assert "Bootstrap Token" in printed
        assert keys_in_file(site) == keys
    read_snapshots()
    token = re.search(r"Secret ID += (\S+)", site.nomadpy("acl token self"))[1].encode()
    assert any(opened.values())
    assert not any(token in state for state in opened.values())
    assert token in age_opens(site, max(opened), keys)
    assert not list(laptop.host.home.rglob("nomadpy-recovery-*.json"))
    with site.step("Deploying with the new credentials"):
        site.nomadpy("stack redeploy notes")
    site.at_rotation = site.objects()
    sql(site, "INSERT INTO orders VALUES (3)")
    site.writer, site.client = site.client, None
    site.writer.stop()


def test_an_earlier_backup_still_restores(site):
    printed = site.nomadpy(f"backup restore -yes -to {site.earlier} notes")
    assert site.early_rows
    assert site.early_rows <= stored_rows(site)
    assert set(site.writer.ledger) - stored_rows(site)
    assert sql(site, "TABLE orders") == ["1"]
    undo = re.search(r"run: nomadpy backup restore (.*)", printed)[1]
    site.nomadpy(f"backup restore -yes {undo}")
    assert set(site.writer.ledger) <= stored_rows(site)
    assert sql(site, "TABLE orders ORDER BY n") == ["1", "2", "3"]


def test_the_stolen_file_opens_no_new_backup(site):
    site.nomadpy("backup run")
    old, new = site.stolen_keys, keys_in_file(site)
    objects = site.objects()
    written = [key for key in objects if objects[key] != site.at_rotation.get(key)]

    snapshots = [key for key in written if key.endswith(".snap.age")]
    assert snapshots
    assert all(age_opens(site, key, new) and not age_opens(site, key, old) for key in snapshots)

    def directories(pattern):
        kept = (key for key in written if not key.startswith("notes/trash/"))
        return {"/".join(key.split("/")[:3]) for key in kept if re.search(pattern, key)}

    (generation,) = directories(r"/default\.volumes/.*/snapshots/")
    # The images' repository has a leading dot, so it sorts first.
    snapshot = max(key for key in written if re.match(f"{generation}/.*/snapshots/", key))
    name = snapshot.split("/")[3]
    volumes = f"{generation}/{name}"
    assert "wrong password" in restic(site, volumes, old, "snapshots")
    assert "reason=scheduled" in restic(site, volumes, new, "snapshots")
    former_master = json.loads(
        restic(site, f"notes/volumes/default.volumes/{name}", old, "cat", "masterkey")
    )
    master = json.loads(restic(site, volumes, new, "cat", "masterkey"))
    assert master["encrypt"] != former_master["encrypt"]

    (databases,) = directories(r"/default/(backup|archive)/")
    assert "full backup" in pgbackrest_info(site, "notes/postgres/default", old)
    assert "full backup" in pgbackrest_info(site, databases, new)
    print(rejection := pgbackrest_info(site, databases, old))
    assert "full backup" not in rejection
    assert re.search("CryptoError|FormatError", rejection)

    verify = f"nomadpy backup verify {disaster.RECOVERY_FILE}"
    assert "rejected the access key" in site.stolen.type_in(verify, fails=True)


def test_a_second_rotation_replaces_the_keys_again(site):
    before = keys_in_file(site)
    assert "Resume" not in site.nomadpy(ROTATE)
    assert keys_in_file(site)["StateKey"] != before["StateKey"]


def test_the_new_file_restores_the_cluster(site):
    site.stolen.host.power_off()
    disaster.destroy(site)
    site.hosts.append(site.laptop.rent_server("new"))
    site.nomadpy(disaster.restore_command(site.hosts))
    assert set(site.writer.ledger) <= stored_rows(site)
    assert sql(site, "TABLE orders ORDER BY n") == ["1", "2", "3"]
    assert "dev@new-laptop (setup)" in site.nomadpy("acl token self")
    site.nomadpy("backup run")
