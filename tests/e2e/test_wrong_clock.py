"""A real host runs with its clock months ahead, and then with the right time."""

import os
import time

import pytest

from nomadpy.models.gotime import from_ns
from nomadpy.models.jobs.preview import preview_name
from nomadpy.models.stacks.variables import MARKER_PREFIX
from nomadpy.server.applications.previews.expiry import INTERVAL_S
from tests.support.real_cluster import group, job, shell
from tests.support.upgrade.joined_cluster import CHECKOUT, hosts
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

DAY = 86_400 * 10**9
AHEAD = f"import time\nreal = time.time_ns\ntime.time_ns = lambda: real() + {80 * DAY}\n"


def certificate(host):
    (file,) = host.data_dir.glob("tls/*-nomad.pem")
    return file.read_bytes()


def test_access_schedules_and_previews_survive_a_start_with_the_clock_ahead(tmp_path):
    (tmp_path / "sitecustomize.py").write_text(AHEAD)
    marker = f"/v1/var/{MARKER_PREFIX}{preview_name('shop', 'login')}"
    with hosts("127.0.57") as add:
        host = add("first", CHECKOUT, "")
        host.set_up("init")
        expiry = from_ns(int(time.time()) * 10**9 + DAY)
        host.api.put(marker, {"Items": {"expires": expiry}})
        schedule = job("tick", group(shell("true")), kind="batch") | {
            "Periodic": {"Spec": "*/10 * * * * * *"}
        }
        host.api.put("/v1/jobs", {"Job": schedule})
        before = certificate(host)

        host.stop()
        host.software = f"{tmp_path}{os.pathsep}{CHECKOUT}"
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(host, "stats", dict)  # Its certificate is about to be from the future.
            host.start()
        wait(lambda: certificate(host) != before, "a renewal")
        runs = len(list(host.data_dir.glob("alloc/*")))
        wait(
            lambda: len(list(host.data_dir.glob("alloc/*"))) > runs + 2 + INTERVAL_S / 10,
            "enough runs for a round of preview expiry",
            seconds=120,
        )

        corrected_ns = time.time_ns()
        host.restart(CHECKOUT)
        wait(
            lambda: any(
                corrected_ns < run["SubmitTime"] < time.time_ns()
                and run["JobSummary"]["Summary"]["group"]["Complete"]
                for run in host.api.get("/v1/jobs", prefix="tick/")
            ),
            "a scheduled run at the right time",
        )
        assert host.api.get(marker)["Items"] == {"expires": expiry}
