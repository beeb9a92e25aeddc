"""An agent that runs or starts with a wrong clock keeps its data and its access."""

import asyncio
import contextlib
from types import SimpleNamespace
from unittest import mock

import pytest
from cryptography import x509

from nomadpy.agent.state.local_state import VolumeRecord
from nomadpy.agent.vault import leases
from nomadpy.agent.volumes.copies import VolumeCopies
from nomadpy.daemon import clock_record
from nomadpy.daemon.certificates.renewal import CertificateRenewal
from nomadpy.models.cluster.joining import Renewed
from nomadpy.pki.certificate_authority import create_ca, moment
from nomadpy.pki.issuing import certify, issue_certificate
from nomadpy.pki.requests import key_of_request
from nomadpy.pki.rotation import create_successor
from nomadpy.pki.tls import load_material
from nomadpy.pki.workload import create_workload_ca
from nomadpy.runtime.errors import UnreachableError
from nomadpy.runtime.units import SECOND
from nomadpy.simulator.loop import START_NS, SimClock

DAY = 86_400 * SECOND


async def run_for(work, seconds):
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(work, seconds)


@pytest.mark.parametrize(("deleted_days", "later_days"), [(0, 30), (30, 0), (-30, 0)])
async def test_deleted_data_lasts_a_day_of_uptime_after_a_jump(
    tmp_path, monkeypatch, deleted_days, later_days
):
    monkeypatch.setattr("shutil.disk_usage", lambda _: SimpleNamespace(total=100, free=50))
    records = []

    async def start_agent(days):
        clock = SimClock(asyncio.get_running_loop(), skew_ns=days * DAY)
        clock_record.load_reading(clock, tmp_path)
        await run_for(clock_record.save_readings(clock, tmp_path), 1)
        copies = VolumeCopies(mock.AsyncMock(), clock)
        await copies.load(records)
        return copies

    copies = await start_agent(deleted_days)
    await copies.add(
        VolumeRecord(id="v", name="data", namespace="default"),
        "n",
        "deleted",
        START_NS + deleted_days * DAY,
    )
    records += copies.records.values()
    for _restart in range(2):
        copies = await start_agent(later_days)
        assert not copies.expired()
    await asyncio.sleep(DAY / SECOND + 1)
    assert copies.expired()


@pytest.mark.parametrize("role", ["client", "server"])
async def test_an_agent_has_a_valid_certificate_after_each_jump(tmp_path, role):
    clock = SimClock(asyncio.get_running_loop())
    ca = create_ca(now_ns=START_NS)
    files = [tmp_path / name for name in ("ca.pem", "node.pem", "key.pem")]
    pair = issue_certificate(*ca, role, "global", days=90, now_ns=START_NS)
    for file, text in zip(files, (ca[0], *pair), strict=True):
        file.write_bytes(text)

    def is_valid():
        material = load_material(*files)
        return material.not_before_ns <= clock.now_ns() <= material.not_after_ns

    async def sign(_method, request, **_):
        if role == "client" and not is_valid():
            raise UnreachableError("the handshake failed")
        key = key_of_request(request.signing_request)
        return Renewed(
            certificate=certify(*ca, key, role, "global", days=90, now_ns=clock.now_ns())
        )

    renewal = CertificateRenewal(
        SimpleNamespace(call=sign), lambda: load_material(*files), lambda: None, clock
    )
    running = asyncio.create_task(renewal.run())
    for days in (80, 0, 100) if role == "client" else (365, 700, 0):
        before = files[1].read_bytes()
        clock.skew_ns = days * DAY
        await asyncio.sleep(60)
        assert files[1].read_bytes() != before
        assert is_valid()
    before = files[1].read_bytes()
    clock.skew_ns = -9000 * DAY
    await run_for(running, 60)
    assert files[1].read_bytes() == before


def test_a_ca_from_the_future_is_valid_now():
    ahead_ns = START_NS + 365 * DAY
    certificate, _, link = create_successor(*create_ca(now_ns=START_NS), label="a", now_ns=ahead_ns)
    for pem in (certificate, link, create_workload_ca("global.nomad", now_ns=ahead_ns)[0]):
        assert x509.load_pem_x509_certificate(pem).not_valid_before_utc < moment(START_NS)


@pytest.mark.parametrize("renewable", [True, False])
def test_a_vault_lease_from_the_future_is_due_now(renewable):
    term = leases.granted(START_NS + DAY, 3600, 0.5, renewable=renewable)
    assert leases.rewound(term, START_NS + DAY, 300) is term
    moved = leases.rewound(term, START_NS, 300)
    assert (moved.renew_ns if renewable else moved.replace_ns) == START_NS
