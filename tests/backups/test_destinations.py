"""A destination belongs to one cluster, and works with every program that uses it."""

import asyncio
import ssl
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from msgspec.structs import replace

from nomadpy.agent.backups.storage_check import check_node
from nomadpy.agent.volumes.backups.restic import Repository
from nomadpy.backups import layout, outages, ownership
from nomadpy.backups.s3 import Bucket, StorageError, backup_name
from nomadpy.config.integrations.cluster_settings import volume_backups_block
from nomadpy.models.cluster.backup_calls import StorageCheck
from nomadpy.models.cluster.backups import Storage
from nomadpy.runtime.errors import ConflictError
from nomadpy.server.applications.backups.enabling import _signed_checks
from tests.backups.test_backup_warnings import storage
from tests.support.s3_servers import check_upstream, free_port
from tests.support.waiting import until

pytestmark = pytest.mark.real_time

STORAGE = Storage(url="s3://backups/prod", access_key_id="key", secret_access_key="secret")


def claim(place, cluster_id, is_in_use=False):
    return ownership.claim(place, cluster_id, has_keys=is_in_use, is_in_use=is_in_use)


def test_a_claimed_url_rejects_other_clusters_but_never_its_user(s3):
    place = storage(s3, f"s3://{(bucket := s3.new_bucket())}/prod")
    assert claim(place, "aaaaaaaa") == claim(place, "aaaaaaaa") == ""
    with pytest.raises(ConflictError, match="another cluster"):
        claim(place, "bbbbbbbb")
    assert s3.keys(bucket) == ["prod/owner/aaaaaaaa"]
    s3.put(bucket, "prod/state/" + backup_name("nomad", 0, 1, "cccccccc"))
    assert "another cluster (cccccccc)" in claim(place, "aaaaaaaa", is_in_use=True)


def test_two_concurrent_claims_never_both_succeed(s3, monkeypatch):
    place = storage(s3, f"s3://{s3.new_bucket()}")
    together, upload = threading.Barrier(2), Bucket.upload
    monkeypatch.setattr(Bucket, "upload", lambda *args: (together.wait(60), upload(*args)))
    with ThreadPoolExecutor() as pool:
        attempts = [pool.submit(claim, place, name * 8) for name in "ab"]
    assert any(isinstance(attempt.exception(), ConflictError) for attempt in attempts)


async def garage(request):
    """Like Garage, name the region only in the body of a rejection."""
    if "/garage/s3/" in request.headers["Authorization"]:
        return web.Response(text="<ListBucketResult/>")
    error = "<Error><Code>AuthorizationHeaderMalformed</Code><Region>garage</Region></Error>"
    return web.Response(status=400, text=error)


async def test_the_region_is_the_one_that_the_service_accepts():
    async with RawTestServer(garage) as server:
        place = replace(STORAGE, endpoint=f"http://127.0.0.1:{server.port}")
        assert await asyncio.to_thread(layout.open_bucket(place).region) == "garage"
        with pytest.raises(StorageError, match="HTTP 400"):
            await check_upstream(place)


async def test_the_relay_accepts_a_ca_without_key_usage_under_python_313s_rules(
    tmp_path, monkeypatch
):
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    for options in (
        "-subj /CN=ca -keyout ca.key -out ca.pem",
        "-subj /CN=s3 -keyout s3.key -out s3.pem -CA ca.pem -CAkey ca.key "
        "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE",
    ):
        subprocess.run(f"{request} {options}".split(), cwd=tmp_path, check=True)
    serving, create = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.create_default_context
    serving.load_cert_chain(tmp_path / "s3.pem", tmp_path / "s3.key")

    def create_strict(**options):
        context = create(**options)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    monkeypatch.setattr(ssl, "create_default_context", create_strict)
    await (server := RawTestServer(garage)).start_server(ssl=serving)
    async with server:
        place = replace(STORAGE, endpoint=f"https://127.0.0.1:{server.port}", region="garage")
        await check_upstream(replace(place, ca_pem=(tmp_path / "ca.pem").read_text()))
        with pytest.raises(StorageError, match="Certificate"):
            await check_upstream(place)


async def test_a_node_tests_a_destination_without_its_key_and_leaves_nothing(s3):
    place = storage(s3, f"s3://{(bucket := s3.new_bucket())}")
    request = StorageCheck(id="a", storage=place.without_key(), signed=_signed_checks(place, "a"))
    assert (await check_node(request)).passed
    assert s3.keys(bucket) == []
    s3.client.delete_bucket(Bucket=bucket)
    assert "NoSuchBucket" in (await check_node(request)).error


@pytest.mark.slow
async def test_restic_connects_to_an_aws_region_that_it_does_not_know(tmp_path):
    requests = []

    async def proxy(reader, writer):
        requests.append(await reader.readline())
        writer.close()

    block = volume_backups_block(layout.volume_settings(replace(STORAGE, region="xx-west-9"), "x"))
    async with await asyncio.start_server(proxy, "127.0.0.1", port := free_port()):
        block.environment["HTTPS_PROXY"] = f"http://127.0.0.1:{port}"
        listing = asyncio.create_task(Repository(block, tmp_path, "default", "").backups())
        await until(lambda: requests)
        listing.cancel()
        await asyncio.wait([listing])
    assert requests[0].split()[1] == b"s3.dualstack.xx-west-9.amazonaws.com:443"


async def test_work_outlasts_a_short_outage_but_not_a_long_one(monkeypatch):
    monkeypatch.setattr(outages, "PROBE_INTERVAL_S", 0.01)
    endpoint = f"http://127.0.0.1:{(port := free_port())}"

    async def deny(_):
        return web.Response(status=403)

    async with outages.watched(endpoint, 600):
        await until(outages.current)
        async with RawTestServer(deny, port=port):
            await until(lambda: not outages.current())
    with pytest.raises(StorageError, match="is not responding"):
        async with outages.watched(endpoint, 0.05):
            await asyncio.Event().wait()
    assert outages.current() == ""


@pytest.mark.parametrize(
    ("region", "domain"),
    [
        ("eu-west-1", "amazonaws.com"),
        ("cn-north-1", "amazonaws.com.cn"),
        ("eusc-de-east-1", "amazonaws.eu"),
    ],
)
def test_each_aws_partition_has_its_own_domain(region, domain):
    assert (
        layout.endpoint(Storage(url="s3://bucket", region=region))
        == f"https://s3.{region}.{domain}"
    )
