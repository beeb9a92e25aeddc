"""Backups in a bucket: what is uploaded, what retention deletes, and how failures are reported."""

import contextlib
import gc
import http.server
import io
import sys
import threading
from typing import ClassVar

import msgspec
import pytest

from nomadpy.backups import s3 as s3_module
from nomadpy.backups.encryption import MAGIC
from nomadpy.backups.s3 import Bucket, StorageError, backup_name
from nomadpy.config.blocks import AwsStorage
from nomadpy.config.load import load_text
from nomadpy.feature_state.registry import SCHEMA
from nomadpy.runtime.errors import ConfigError
from nomadpy.server.cluster.snapshots.destinations import S3Destination
from nomadpy.state.engine.store import StateStore
from nomadpy.state.persistence import archive
from tests.support.cli.faking import run
from tests.support.s3_servers import ACCESS_KEY, SECRET_KEY, s3_server

pytestmark = pytest.mark.real_time

CLUSTER, OTHER_CLUSTER = "aaaaaaaa-1", "bbbbbbbb-2"
NOW_NS = 1_795_393_293_000_000_000
HOUR_NS = 3600 * 10**9


def storage(endpoint, bucket="backups", **changes):
    settings = AwsStorage(
        s3_bucket=bucket,
        s3_endpoint=endpoint,
        access_key_id=ACCESS_KEY,
        secret_access_key=SECRET_KEY,
    )
    return msgspec.structs.replace(settings, **changes)


def destination(s3, bucket, key_file, **changes):
    settings = storage(s3.endpoint, bucket, encryption_key_file=str(key_file), **changes)
    return S3Destination(settings, "nomad")


async def save(target, now_ns, cluster=CLUSTER):
    state = StateStore(SCHEMA).snapshot()
    meta = archive.Meta(id=f"saved-{now_ns}", index=state.index, term=1)
    return await target.write(cluster, meta, now_ns, state)


@pytest.mark.parametrize("key_prefix", ["", "eu/prod", "/with space+ü/"])
async def test_retention_keeps_the_newest_and_deletes_nothing_foreign(s3, key_file, key_prefix):
    bucket = s3.new_bucket()
    target = destination(s3, bucket, key_file, s3_key_prefix=key_prefix)
    directory = target.name.removeprefix(f"s3://{bucket}/")
    foreign = [
        directory + backup_name("nomad", 0, 1, OTHER_CLUSTER),
        directory + backup_name("nomad-staging", 0, 1, CLUSTER),
        directory + "nested/" + backup_name("nomad", 0, 1, CLUSTER),
        directory + "nomad-20269999T999999.000Z-1-aaaaaaaa.snap.age",
        directory.rstrip("/") + "2/" + backup_name("nomad", 0, 1, CLUSTER),
    ]
    for key in foreign:
        s3.put(bucket, key)
    assert await target.newest(CLUSTER) is None
    urls = [await save(target, NOW_NS + hour * HOUR_NS) for hour in range(3)]
    assert await target.prune(CLUSTER, 2, urls[-1]) == 1
    kept = [url.removeprefix(f"s3://{bucket}/") for url in urls[1:]]
    assert s3.keys(bucket) == sorted([*foreign, *kept])
    assert (await target.newest(CLUSTER)).location == urls[-1]
    assert s3.get(bucket, kept[0]).startswith(MAGIC)


async def test_a_clock_that_was_set_back_does_not_delete_the_new_backup(s3, key_file):
    bucket = s3.new_bucket()
    target = destination(s3, bucket, key_file)
    await save(target, NOW_NS + HOUR_NS)
    url = await save(target, NOW_NS)
    await target.prune(CLUSTER, 1, url)
    assert [f"s3://{bucket}/{key}" for key in s3.keys(bucket)] == [url]


@pytest.mark.long
async def test_the_newest_backup_is_found_beyond_the_first_page(s3, key_file):
    bucket = s3.new_bucket()
    target = destination(s3, bucket, key_file, s3_key_prefix="")
    for number in range(1000):
        s3.put(bucket, f"a-{number}")
    url = await save(target, NOW_NS)
    assert (await target.newest(CLUSTER)).location == url


async def test_a_prefix_selects_the_newest_backup_unless_clusters_share_it(
    s3, key_file, capsys, monkeypatch
):
    for name, value in s3.environment.items():
        monkeypatch.setenv(name, value)
    target = destination(s3, s3.new_bucket(), key_file)
    inspect = ("operator", "snapshot", "inspect", "-backup-key", str(key_file), target.name)
    assert "No backups found" in run(capsys, *inspect)[2]
    await save(target, NOW_NS - HOUR_NS)
    newest = await save(target, NOW_NS)
    assert f"saved-{NOW_NS}" in run(capsys, *inspect)[1]
    other = await save(target, NOW_NS + HOUR_NS, OTHER_CLUSTER)
    status, _, error = run(capsys, *inspect)
    assert status == 1
    assert error.split()[-2:] == [newest, other]


def test_an_unencrypted_object_does_not_pass_for_a_backup(s3, key_file, capsys, monkeypatch):
    for name, value in s3.environment.items():
        monkeypatch.setenv(name, value)
    bucket = s3.new_bucket()
    s3.put(bucket, backup_name("nomad", NOW_NS, 1, CLUSTER), b"\x1f\x8b")
    status, _, error = run(capsys, "operator", "snapshot", "inspect", f"s3://{bucket}/")
    assert (status, "is not encrypted" in error) == (1, True)


def test_a_missing_bucket_is_named(s3):
    with pytest.raises(StorageError, match=r"s3://absent/x/: NoSuchBucket \(HTTP 404\); create"):
        Bucket(storage(s3.endpoint, "absent")).backups("x/")


@pytest.mark.long
def test_minio_rejects_a_wrong_secret_and_accepts_uploads_under_object_lock():
    with s3_server("minio") as minio:
        bucket = minio.new_bucket(ObjectLockEnabledForBucket=True)
        rule = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}}
        minio.client.put_object_lock_configuration(
            Bucket=bucket, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled", "Rule": rule}
        )
        Bucket(storage(minio.endpoint, bucket)).upload("key", io.BytesIO(b"data"))
        assert minio.get(bucket, "key") == b"data"
        with pytest.raises(StorageError, match="SignatureDoesNotMatch"):
            Bucket(storage(minio.endpoint, bucket, secret_access_key="wrong")).backups("")


@contextlib.contextmanager
def scripted(*responses):
    """A server that sends these (status, body) pairs in turn and repeats the last. None stalls."""
    done = threading.Event()

    class Handler(http.server.BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        requests: ClassVar[list] = []

        def do_PUT(self):
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            response = responses[min(len(self.requests), len(responses) - 1)]
            self.requests.append((self.headers, body))
            if response is None:
                done.wait()
                return
            self.send_response(response[0])
            self.send_header("Content-Length", str(len(response[1])))
            self.end_headers()
            self.wfile.write(response[1].encode())

        do_GET = do_PUT  # noqa: N815

        def log_message(self, *_):
            pass

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}", Handler.requests
        finally:
            done.set()
            server.shutdown()


def test_an_upload_is_retried_in_full_and_uses_only_the_classic_checksum():
    with scripted((503, "<Error><Code>SlowDown</Code></Error>"), (200, "")) as (url, requests):
        Bucket(storage(url)).upload("key", io.BytesIO(b"abc"))
    assert [body for _, body in requests] == [b"abc", b"abc"]
    headers = requests[-1][0]
    assert headers["Content-MD5"] == "kAFQmDzST7DWlj99KOF/cg=="  # RFC 1321, A.5
    assert not [name for name in headers if "checksum" in name.lower() or "trailer" in name.lower()]


def test_a_stalled_request_times_out(monkeypatch):
    monkeypatch.setattr(s3_module, "READ_TIMEOUT_S", 0.05)
    monkeypatch.setattr(s3_module, "ATTEMPTS", 1)
    with scripted(None) as (url, _), pytest.raises(StorageError, match="timed out"):
        Bucket(storage(url)).backups("")


def test_credentials_that_the_service_echoes_stay_out_of_the_error():
    body = f"<Error><Code>InvalidAccessKeyId</Code><Message>{ACCESS_KEY}</Message></Error>"
    with scripted((403, body)) as (url, _), pytest.raises(StorageError) as raised:
        Bucket(storage(url)).backups("")
    assert "InvalidAccessKeyId (HTTP 403)" in raised.value.message
    assert ACCESS_KEY not in raised.value.message
    assert SECRET_KEY not in repr(storage(url))


@pytest.mark.parametrize("use_instance_role", [False, True])
def test_the_metadata_service_is_queried_only_on_request(monkeypatch, use_instance_role):
    with scripted((404, "")) as (url, requests):
        monkeypatch.setenv("AWS_EC2_METADATA_SERVICE_ENDPOINT", url)
        monkeypatch.setenv("AWS_DEFAULTS_MODE", "auto")
        settings = AwsStorage(s3_bucket="b-1", s3_endpoint=url, use_instance_role=use_instance_role)
        with pytest.raises(StorageError, match="no credentials"):
            Bucket(settings).backups("")
    assert bool(requests) == use_instance_role


@pytest.mark.parametrize(
    ("setting", "error"),
    [
        ('s3_bucket = "s3://b/x"', "s3_bucket must be a bucket name"),
        ('s3_bucket = "b"', "snapshot keygen"),
        ('s3_endpoint = "minio:9000"', "s3_endpoint must be"),
        (f's3_endpoint = "https://user:{SECRET_KEY}@host"', "s3_endpoint must be"),
        (f'secret_access_key = "{SECRET_KEY}"', "must be set together"),
        (f'session_token = "{SECRET_KEY}"', "session_token requires"),
    ],
)
def test_an_unusable_bucket_configuration_is_rejected(setting, error):
    with pytest.raises(ConfigError, match=error) as raised:
        load_text(f"snapshot_agent {{\n aws_storage {{\n {setting}\n }}\n}}\n", dev=True)
    assert SECRET_KEY not in raised.value.message


def test_an_operation_leaves_little_for_the_garbage_collector(s3):
    """An agent seldom scans its whole heap, and a parsed S3 model has over 100,000 objects."""
    bucket = Bucket(storage(s3.endpoint, s3.new_bucket()))
    bucket.keys("")
    gc.disable()
    try:
        before = sys.getallocatedblocks()
        bucket.keys("")
        assert sys.getallocatedblocks() - before < 30_000
    finally:
        gc.enable()
