"""Faults on a preview's disks, and kills that last, find a store's bugs and accuse no correct store."""

import json

import pytest

from tests.support.compose_site import service

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

STORE = """
# Like an entry script that edits a database's settings after its first start.
[ -e /data/ids ] || { : > /data/ids; : > /data/settings; busybox sync -f /data; echo open >> /data/settings; }
busybox mkdir -p /www/cgi-bin; echo ok > /www/index.html; busybox ln -sf /data/ids /www/ids
busybox cat > /www/cgi-bin/add <<'CGI'
#!/bin/sh
busybox grep -q open /data/settings &&
    printf '%-127s\\n' $QUERY_STRING | busybox dd of=/data/ids oflag=append conv=notrunc,fsync 2>/dev/null || ON_ERROR
echo; echo ok
CGI
busybox chmod +x /www/cgi-bin/add
exec busybox httpd -f -p 8080 -h /www
"""


def chaos(project, on_error, schedule, status):
    app = project("store")
    app.write("store", STORE.replace("ON_ERROR", on_error))
    db = service(
        "./store:/store:ro",
        "data:/data",
        command="sh /store",
        network_mode="bridge",
        ports=["8087:8080"],
        deploy={"restart_policy": {"delay": "1s"}},
    )
    app.define({"db": db}, volumes={"data": {}})
    printed = app.cli(
        *("chaos", "-yes", "-preview", "-json", f"-schedule={schedule}", "-rate=5", "-settle=1s"),
        *("-write=GET /cgi-bin/add?$CHAOS_ID", "-verify=GET /ids", "-verify-timeout=5s"),
        "-invariant=GET /index.html",
        status=status,
    )
    return json.JSONDecoder().raw_decode(printed, printed.index("{\n"))[0]["Faults"]


def test_a_store_that_syncs_and_reports_errors_passes(project):
    schedule = "power-cut=db@1s+6s, volume-full=db@8s+4s"
    power_cut, full = chaos(project, "echo Status: 503", schedule, 0)
    assert (power_cut["Result"], full["Result"]) == ("passed", "passed")
    assert power_cut["EndS"] - power_cut["BeginS"] >= 6


def test_a_store_that_swallows_disk_errors_fails(project):
    (full,) = chaos(project, "true", "volume-full=db@1s+4s", 1)
    assert full["Effect"] == "1 volume filled"
    assert "seems to ignore disk errors" in full["Findings"][0]
