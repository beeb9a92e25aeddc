"""300 runs of ffmpeg and a stream of warm runs on three default hosts, through a killed leader and a destroyed host."""

import hashlib
import random
import shutil
import subprocess
import sys
import tarfile
from concurrent.futures import ThreadPoolExecutor

import pytest
from jepsen_style.fixtures.libraries import shared_libraries

from tests.support.drill.default_site import default_site
from tests.support.drill.warm_calls import WarmCalls
from tests.support.drill.work_server import work_server
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

RUNS = 300
LIMIT_S = 1500
JOB = """
job "encode" {
  type = "batch"
  parameterized {
    meta_required = ["number"]
  }
  task "ffmpeg" {
    driver = "docker"
    config {
      image   = "IMAGE"
      command = "/usr/bin/ffmpeg"
      args    = ["-f", "s16le", "-i", "${NOMAD_INPUT_DIR}/sound.raw", "-bitexact", "${NOMAD_OUTPUT_DIR}/sound.flac"]
    }
    resources {
      cpu = 1500
    }
  }
}
"""
SCRIPT = f"""
from nomadpy import sdk

client = sdk.Client()
items = (dict(meta=dict(number=str(n)), inputs=[f"in/{{n}}/sound.raw"]) for n in range({RUNS}))
finished = []
for run in client.map("encode", items):
    finished.append(run)
    with open("finished", "a") as file:
        print(run.id, file=file)
for number, run in enumerate(finished):
    assert client.get_run(run) == run, "a result changed"
    client.download(run, f"out/{{number}}")
"""


def push_ffmpeg(site):
    with tarfile.open(site.laptop.host.home / "ffmpeg.tar", "w", dereference=True) as archive:
        for path in ("/usr/bin/ffmpeg", *shared_libraries("/usr/bin/ffmpeg")):
            archive.add(path)
    site.laptop.host.run("docker import ffmpeg.tar ffmpeg:local")
    return site.push_image("ffmpeg:local")


def write_inputs(project, scratch):
    """Return the digests of what ffmpeg makes of the inputs on this machine."""
    inputs = []
    outputs = []
    for number in range(RUNS):
        path = project / f"in/{number}/sound.raw"
        path.parent.mkdir(parents=True)
        path.write_bytes(random.Random(number).randbytes(400_000))
        inputs += ["-f", "s16le", "-i", path]
        outputs += ["-map", str(number), "-bitexact", scratch / f"{number}.flac"]
    subprocess.run(["ffmpeg", "-nostdin", "-v", "error", *inputs, *outputs], check=True)
    return [digest_of(scratch / f"{number}.flac") for number in range(RUNS)]


def digest_of(path):
    return hashlib.sha256(path.read_bytes()).hexdigest()


def leader_of(site):
    address = wait(lambda: site.get("/v1/status/leader"), "a leader").partition(":")[0]
    return next(host for host in site.hosts if host.address == address)


def stored_on(host):
    listing = host.run(
        "find /var/lib/nomadpy -path '*/images/default/*' -size -1000k -exec sha256sum {} + || true"
    )
    return {line.split()[0] for line in listing.splitlines()}


def test_every_run_has_one_result_and_the_right_output(tmp_path_factory, tmp_path):
    assert shutil.which("ffmpeg"), "ffmpeg is missing: install the ffmpeg package"
    with (
        ThreadPoolExecutor() as pool,
        default_site(tmp_path_factory.mktemp("journals")) as site,
        work_server() as ledger,
    ):
        site.create_cluster()
        project = site.project
        expected = write_inputs(project, tmp_path)
        (project / "encode.hcl").write_text(JOB.replace("IMAGE", push_ffmpeg(site)))
        (project / "encode.py").write_text(SCRIPT)
        site.nomadpy("job run encode.hcl")
        warm_calls = WarmCalls(site, ledger)
        warm_calls.start(pool)
        script = pool.submit(site.laptop.type_in, f"{sys.executable} encode.py")

        def finished():
            path = project / "finished"
            return path.read_text().split() if path.exists() else []

        def reach(count):
            wait(
                lambda: script.done() or len(finished()) >= count,
                f"{count} results",
                seconds=LIMIT_S,
            )
            assert not script.done(), script.result()

        reach(40)
        leader_of(site).kill("nomadpy")
        reach(120)
        wait(site.has_every_host, "the former leader to return")
        interrupted = warm_calls.hold_a_run_on(site.hosts[0])
        # The laptop's context names this host.
        wait(lambda: site.hosts[0] in site.hosts_of("ffmpeg"), "a run on the first host")
        site.hosts[0].power_off()
        warm_calls.release()
        print(f"Destroyed the first host after {len(finished())} results")
        script.result()
        warm_calls.check(interrupted)

        runs = site.get("/v1/job/encode/runs?per_page=1000")
        assert sorted(int(run["Meta"]["number"]) for run in runs) == list(range(RUNS))
        assert {(run["ID"], run["State"]) for run in runs} == {
            (run_id, "succeeded") for run_id in finished()
        }
        assert [digest_of(project / f"out/{n}/sound.flac") for n in range(RUNS)] == expected
        lost = [row for row in site.get("/v1/allocations") if row["ClientStatus"] == "lost"]
        print(f"{len(lost)} allocations were lost and replaced")
        for host in site.running_hosts():
            wait(lambda host=host: stored_on(host) >= set(expected), f"every output on {host.name}")
