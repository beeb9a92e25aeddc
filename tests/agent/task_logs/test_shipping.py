"""Shipping task logs by OTLP/HTTP and syslog: formats, outages, restarts, and the count of what was lost."""

import asyncio
import ssl

import pytest

from nomadpy.agent.task_logs import shipper, syslog
from nomadpy.config.task_logs import Otlp, Retention, Syslog
from nomadpy.pki.issuing import write_ca, write_certificate
from nomadpy.runtime.clock import SystemClock
from tests.support.log_receivers import otlp_collector, syslog_collector
from tests.support.task_logs import NODE, NOON, SECOND, LogNode
from tests.support.waiting import until

pytestmark = pytest.mark.real_time


@pytest.fixture(autouse=True)
def short_waits(monkeypatch):
    monkeypatch.setattr(shipper, "POLL_S", 0.01)
    monkeypatch.setattr(shipper.Backoff, "next_s", lambda _: 0.01)
    monkeypatch.setattr(syslog, "HANG_UP_S", 0.01)


@pytest.fixture
def mutual_tls(tmp_path):
    """A server's context, and the settings of a client that it accepts."""
    now_ns = SystemClock().now_ns()
    ca, ca_key = write_ca(tmp_path, now_ns=now_ns)
    server = write_certificate(tmp_path, ca, ca_key, "server", now_ns=now_ns)
    certificate, key = write_certificate(tmp_path, ca, ca_key, "client", now_ns=now_ns)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=ca)
    context.load_cert_chain(*server)
    context.verify_mode = ssl.CERT_REQUIRED
    return context, {"ca_file": str(ca), "cert_file": str(certificate), "key_file": str(key)}


def numbered(numbers):
    return b"".join(b"line %d\n" % number for number in numbers)


async def test_the_official_protobuf_definitions_decode_exported_logs(tmp_path, mutual_tls):
    context, files = mutual_tls
    async with otlp_collector(context) as collector:
        otlp = Otlp(endpoint=collector.endpoint, headers={"X-Scope-OrgID": "shop"}, **files)
        node = LogNode(tmp_path, otlp=otlp)
        async with node.running():
            source = node.place("backup/periodic-7", parent_id="backup", namespace="ops")
            node.write(source, b"caf\xc3\xa9 \xff\n" + b"x" * 300 + b"\n", 1.5, "main.stderr")
            await until(lambda: node.metric("shipping.sent_lines") == 2)
    assert collector.bodies == [r"café \xff", "x" * 300]
    assert collector.records[0][1].time_unix_nano == NOON + 1_500_000_000
    assert collector.headers[0]["X-Scope-OrgID"] == "shop"
    assert collector.attributes(0) == {
        "service.name": "backup",
        "service.namespace": "ops",
        "service.instance.id": source.alloc_id,
        "host.name": "node-1",
        "nomad.namespace": "ops",
        "nomad.job.id": "backup/periodic-7",
        "nomad.group": "group",
        "nomad.task.name": "main",
        "nomad.alloc.id": source.alloc_id,
        "nomad.node.id": NODE.id,
        "nomad.node.name": "node-1",
        "nomad.datacenter": "dc1",
        "nomad.region": "global",
        "log.iostream": "stderr",
    }


async def test_shipping_resumes_after_a_restart_without_gaps_or_duplicates(tmp_path):
    async with otlp_collector() as collector:
        node = LogNode(tmp_path, otlp=Otlp(endpoint=f"{collector.endpoint}/v1/logs"))
        async with node.running():
            source, finished = node.place(), node.place("other")
            node.write(source, b"one\ntw")
            node.write(finished, b"done")
            await node.collect(finished)
            await until(lambda: node.metric("shipping.sent_lines") == 2)
        node.write(source, b"o\n" + numbered(range(5000)), 1, max_bytes=10_000)
        node.clock.ns += 100 * SECOND
        async with node.running():
            await until(lambda: node.metric("shipping.sent_lines") >= 5001)
            node.write(source, b"end\n", 2)
            await until(lambda: "end" in collector.bodies)
            assert node.metric("shipping.dropped_files") == 0
    assert sorted(collector.bodies[:2]) == ["done", "one"]
    assert collector.bodies[2:] == ["two", *(f"line {n}" for n in range(5000)), "end"]


async def test_logs_collected_during_an_outage_are_shipped_from_the_archive(tmp_path):
    async with otlp_collector() as collector:
        collector.status = 503
        node = LogNode(tmp_path, otlp=Otlp(endpoint=collector.endpoint))
        async with node.running():
            for number in range(shipper.MAX_OPEN_ARCHIVES + 3):
                source = node.place()
                node.write(source, b"%02d\n" % number)
                await node.collect(source)
            await until(lambda: node.metric("shipping.failures") >= 2)
        collector.status = 200
        async with node.running():
            await until(lambda: node.metric("shipping.sent_lines") >= number + 1)
            checkpoint = tmp_path / "client" / "task-logs" / "otlp.checkpoint"
            await until(lambda: '"positions":{}' in checkpoint.read_text())
            node.clock.ns += 8 * 86_400 * SECOND
            await node.store.prune()
            assert node.metric("shipping.dropped_files") == 0
    assert sorted(collector.bodies) == [f"{n:02d}" for n in range(number + 1)]


async def test_lines_from_before_shipping_was_configured_are_not_shipped(tmp_path):
    async with otlp_collector() as collector:
        node = LogNode(tmp_path, otlp=Otlp(endpoint=collector.endpoint))
        running, finished = node.place(), node.place()
        for source in (running, finished):
            node.write(source, b"old\n")
        await node.collect(finished)
        node.clock.ns += 10 * SECOND
        async with node.running():
            node.write(running, b"new\n", 11)
            await until(lambda: node.metric("shipping.sent_lines"))
    assert collector.bodies == ["new"]


async def test_a_stalled_receiver_holds_up_neither_writing_nor_collection_and_losses_are_counted(
    tmp_path,
):
    async with otlp_collector() as collector:
        collector.responding.clear()
        node = LogNode(tmp_path, Retention(max_age=0), otlp=Otlp(endpoint=collector.endpoint))
        async with node.running():
            source, short = node.place(), node.place()
            node.write(source, b"first\n")
            await until(lambda: collector.headers)
            node.write(short, b"never shipped\n")
            await node.collect(short)
            assert node.metric("shipping.dropped_files") == 1
            for number in range(10):
                node.write(source, b"%09d\n" % number, 1, max_bytes=10, max_files=2)
            collector.responding.set()
            await until(lambda: node.metric("shipping.sent_lines") == 3)
            # Eight whole files, and the one that it had not seen the end of.
            assert node.metric("shipping.dropped_files") == 1 + 9
    assert collector.bodies == ["first", "000000008", "000000009"]


@pytest.mark.parametrize("status", [307, 400, 500])
async def test_a_status_that_otlp_does_not_retry_drops_the_batch_and_is_counted(tmp_path, status):
    async with otlp_collector() as collector:
        collector.status = status
        node = LogNode(tmp_path, otlp=Otlp(endpoint=collector.endpoint))
        async with node.running():
            node.write(node.place(), b"one\ntwo\n")
            await until(lambda: node.metric("shipping.dropped_lines") == 2)
    assert len(collector.headers) == 1


async def test_lines_that_a_partial_success_rejects_are_counted(tmp_path):
    async with otlp_collector() as collector:
        collector.response.partial_success.rejected_log_records = 200
        collector.response.partial_success.error_message = "too old"
        node = LogNode(tmp_path, otlp=Otlp(endpoint=collector.endpoint))
        async with node.running():
            node.write(node.place(), numbered(range(300)))
            await until(lambda: node.metric("shipping.dropped_lines") == 200)
            assert node.metric("shipping.sent_lines") == 100


@pytest.mark.parametrize("scheme", ["tcp", "tls", "udp"])
async def test_syslog_messages_follow_rfc_5424_and_names_cannot_break_out(
    tmp_path, scheme, mutual_tls
):
    context, files = mutual_tls if scheme == "tls" else (None, {})
    async with syslog_collector(scheme, context) as collector:
        node = LogNode(tmp_path, syslog=Syslog(address=collector.address, **files))
        async with node.running():
            source = node.place('../a "b"] \\é\n')
            node.write(source, f"failed\n{'€' * 5000}\n".encode(), 0.25, "main.stderr")
            await until(lambda: len(collector.messages) == 3)
    assert collector.messages[0] == (
        "<131>1 2026-01-01T12:00:00.250000Z node-1 _._a__b______ 00000001 stderr "
        r'[nomad@32473 namespace="default" job="../a \"b\"\] \\é " group="group" task="main" '
        f'alloc_id="{source.alloc_id}" node="node-1" node_id="{NODE.id}"] failed'
    )
    assert "".join(collector.texts[1:]) == "€" * 5000
    assert max(len(message.encode()) for message in collector.messages) <= 8000


async def test_no_line_is_lost_when_the_syslog_receiver_closes_an_idle_connection(tmp_path):
    async with syslog_collector("tcp") as collector:
        node = LogNode(tmp_path, syslog=Syslog(address=collector.address))
        async with node.running():
            source = node.place()
            node.write(source, b"one\n")
            await until(lambda: collector.messages)
            collector.writers[0].close()
            await collector.writers[0].wait_closed()
            await asyncio.sleep(0)
            node.write(source, b"two\n")
            await until(lambda: len(collector.messages) == 2)
    assert collector.texts == ["one", "two"]


async def test_a_syslog_receiver_that_rejects_the_client_certificate_is_a_failure(
    tmp_path, mutual_tls, monkeypatch
):
    monkeypatch.setattr(syslog, "HANG_UP_S", 60)
    context, files = mutual_tls
    async with syslog_collector("tls", context) as collector:
        node = LogNode(tmp_path, syslog=Syslog(address=collector.address, ca_file=files["ca_file"]))
        async with node.running():
            node.write(node.place(), b"one\n")
            await until(lambda: node.metric("shipping.failures") >= 2)
            assert node.metric("shipping.sent_lines") == 0
