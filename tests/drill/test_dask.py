"""docs/dask, run from a laptop with a deployer's context against three `cluster init` hosts."""

import contextlib
import re
import shutil
import socket
import ssl
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest
from jepsen_style.lab.lab import running_lab

from nomadpy import sdk
from tests.support.docs.doc_blocks import ROOT
from tests.support.drill.drill_manual import printed_join_command
from tests.support.drill.drill_releases import Release
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

PYTHON = "/opt/nomadpy/bin/python"
PRIMES = "5761455 primes"
"""The number of primes below 10^8 (OEIS A006880)."""
_VISIBLE = {
    "/bin",
    "/etc",
    "/lib",
    "/lib64",
    "/usr",
    "/opt/nomadpy",
    "/opt/dependencies",
    sys.base_prefix,
}
# Two tasks fit on a host.
SETTINGS = "client {{\ncpu_total_compute = 2500\nchroot_env {{\n{}\n}}\n}}".format(
    "\n".join(f'"{path}" = "{path}"' for path in sorted(_VISIBLE))
)
# The computation pauses once every worker holds a result, until the test creates the file `resume`.
SCRIPT = f"""
import logging, os, sys, time
from datetime import timedelta
import cloudpickle, distributed, primes
from dask_cluster import dask_cluster
from nomadpy import sdk
from primes import count_primes

def pause(name):
    print("waiting for", name, flush=True)
    while not os.path.exists(name):
        time.sleep(0.2)
    os.remove(name)

def gated(start):
    distributed.Queue("permits").get()
    return count_primes(start)

logging.basicConfig(level=logging.INFO)
cloudpickle.register_pickle_by_value(primes)
count = int(sys.argv[1])
timeouts = dict(idle_timeout=timedelta(seconds=10), orphan_timeout=timedelta(seconds=30))
with dask_cluster(sdk.Client(), python="{PYTHON}", max_workers=count, **timeouts) as dask:
    pause("start")
    permits = distributed.Queue("permits")
    counts = dask.map(gated, range(0, 10**8, primes.SEGMENT))
    while len(dask.nthreads()) < count:
        assert not counts[0].done(), counts[0].result()
        time.sleep(1)
    assert len(set(dask.run(lambda: hash("key")).values())) == 1, "workers disagree on hashes"
    while not all(dask.has_what().values()):
        permits.put(1)
        time.sleep(1)
    pause("resume")
    for _ in range(200):
        permits.put(1)
    print(dask.submit(sum, counts).result(), "primes")
    pause("gather")
    assert sum(map(len, dask.has_what().values())) == 100, "scaling down lost data"
    del counts
    pause("again")
    print(dask.submit(pow, 2, 10).result(), "after scaling up again")
"""


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    directory = tmp_path_factory.mktemp("dask")
    print(f"The agents' logs will be saved in {directory}")
    release = Release(directory / "release")
    with ThreadPoolExecutor() as pool, running_lab(directory) as lab:
        first, *others, laptop = (
            release.add_host(lab, name) for name in ("host-1", "host-2", "host-3", "laptop")
        )
        for host in (first, *others):
            host.write("/etc/nomadpy/own.hcl", SETTINGS)
        first.run("nomadpy cluster init")
        admin = ". /etc/nomadpy/admin.env; nomadpy"
        join = printed_join_command(
            first.run(f"{admin} cluster token create -server"), "-server -client"
        )
        for host in others:
            host.run(join.command)
        first.run(f"{admin} namespace apply data")
        first.run(f"{admin} context share -role deployer -namespace data analyst >shared")
        laptop.run(f"nomadpy context import -use {first.home}/shared")
        shutil.copytree(ROOT / "docs/dask", laptop.home, dirs_exist_ok=True)
        laptop.write("script.py", SCRIPT)
        client = sdk.Client(
            f"https://{first.address}:4646",
            token=re.search(r"NOMAD_TOKEN=(\S+)", first.path("/etc/nomadpy/admin.env").read_text())[
                1
            ],
            ca_cert=shutil.copy(first.path("/etc/nomadpy/nomad-agent-ca.pem"), str(directory)),
            namespace="data",
        )
        wait(
            lambda: (
                "FailureTolerance = 1" in first.attempt(f"{admin} operator autopilot health").stdout
            ),
            "three voters",
        )
        yield SimpleNamespace(hosts=[first, *others], laptop=laptop, client=client, pool=pool)


class Script:
    def __init__(self, site, workers):
        self._site, self._log = site, site.laptop.home / "script.log"
        self._log.write_text("")
        command = f"echo $$ >script.pid; exec {PYTHON} -u script.py {workers} >script.log 2>&1"
        self.exited = site.pool.submit(site.laptop.attempt, command, 1200)
        self.wait_for("waiting for start")
        self.job_id = re.search(r"Started job (\S+)", self._log.read_text())[1]

    def wait_for(self, text):
        with contextlib.suppress(TimeoutError):
            wait(lambda: text in self._log.read_text() or self.exited.done(), text)
        assert text in self._log.read_text(), self._logs()
        print(text, flush=True)

    def _logs(self):
        client, lines = self._site.client, [self._log.read_text()]
        for job in client.jobs():
            lines += [
                f"{alloc.name} {alloc.node_name} {alloc.client_status}"
                for alloc in client.allocations(job.id)
            ]
            lines += [
                f"{line.node_name} {line.task}: {line.message}" for line in client.logs(job.id)
            ]
        return "\n".join(lines)

    def proceed(self, step):
        self.wait_for(f"waiting for {step}")
        (self._site.laptop.home / step).touch()

    def running(self, group):
        """Count the running allocations by host."""
        allocs = self._site.client.allocations(self.job_id)
        return Counter(
            alloc.node_name
            for alloc in allocs
            if (alloc.task_group, alloc.client_status) == (group, "running")
        )


def dask_pids(site):
    return [pid for host in site.hosts for pid in host.pids("/local/node.py")]


def assert_cleaned_up(site):
    assert [*site.client.jobs(), *site.client.variables()] == []
    wait(lambda: not dask_pids(site), "Dask to exit")


def test_the_example_counts_primes_and_leaves_nothing_behind(site):
    output = site.laptop.run(f"{PYTHON} primes.py {PYTHON}")
    print(output)
    assert PRIMES in output
    assert_cleaned_up(site)


def test_a_missing_interpreter_is_reported(site):
    output = site.laptop.attempt(f"{PYTHON} primes.py /missing/python").stdout
    assert re.search("The scheduler did not start: .*/missing/python", output), output
    assert_cleaned_up(site)


def test_the_cluster_requires_its_certificate_and_stops_when_the_script_is_killed(site):
    script = Script(site, workers=1)
    (scheduler,) = site.client.instances(script.job_id)
    context = ssl.create_default_context(
        cadata=site.client.get_variable(f"nomad/jobs/{script.job_id}")["cert"]
    )
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    with (
        socket.create_connection((scheduler.address, scheduler.port), 30) as plain,
        pytest.raises(ssl.SSLError, match="CERTIFICATE_REQUIRED"),
    ):
        context.wrap_socket(plain, server_hostname="dask-internal").recv(1)
    script.proceed("start")
    script.wait_for("waiting for resume")
    listeners = {
        fields[3]
        for host in site.hosts
        for fields in map(str.split, host.run("ss -Hltnp").splitlines())
        if "/local/node.py"
        in host.run(f"cat /proc/{re.search('pid=([0-9]+)', fields[-1])[1]}/cmdline")
    }
    assert sum(not address.startswith("127.") for address in listeners) == 2, listeners
    assert dask_pids(site)
    site.laptop.run("kill -KILL $(cat script.pid)")
    assert site.client.wait(script.job_id, progress=print).state == "succeeded"
    assert not dask_pids(site)
    site.client.stop(script.job_id, purge=True)
    site.client.delete_variable(f"nomad/jobs/{script.job_id}")


def test_a_computation_scales_from_zero_survives_a_power_loss_and_scales_back(site):
    script = Script(site, workers=3)
    assert not script.running("worker")
    script.proceed("start")
    script.wait_for("waiting for resume")
    wait(lambda: len(script.running("worker")) == 3, "a worker on each host")
    # The laptop's context points to the first host.
    lost = next(host for host in site.hosts[1:] if host.name not in script.running("scheduler"))
    leader = f"{lost.address}:4647"
    site.client.request("PUT", "/v1/operator/raft/transfer-leadership", query={"address": leader})
    wait(lambda: site.client.request("GET", "/v1/status/leader") == leader, "the new leader")
    with site.client.edit_key("written-during-the-election") as entry:
        entry.value = b"once"
        lost.power_off()
    assert site.client.get_key("written-during-the-election") == b"once"
    wait(
        lambda: lost.name not in (hosts := script.running("worker")) and hosts.total() == 3,
        "a replacement",
    )
    script.proceed("resume")
    script.wait_for(PRIMES)
    wait(lambda: script.running("worker").total() == 1, "one worker that keeps the results")
    script.proceed("gather")
    script.wait_for("Scaled to 0 workers")
    wait(lambda: not script.running("worker"), "the workers to stop")
    script.proceed("again")
    script.wait_for("1024 after scaling up again")
    assert script.exited.result().returncode == 0
    assert_cleaned_up(site)
