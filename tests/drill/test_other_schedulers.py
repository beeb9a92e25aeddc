"""Work written for Marathon, Chronos, Aurora, Mesos, Spark and Hadoop, on three default hosts of which one loses power."""

import contextlib
import hashlib
import http.client
import json
import random
import re
import shlex
import shutil
from concurrent.futures import ThreadPoolExecutor

import psutil
import pytest
from jepsen_style.lab.host import Host
from jepsen_style.lab.lab import on_each

from tests.support import partners
from tests.support.docs.doc_blocks import ROOT
from tests.support.drill import data_runtimes
from tests.support.drill.drill_manual import Section
from tests.support.drill.scheduler_site import TEXT, scheduler_site
from tests.support.drill.work_server import work_server
from tests.support.word_counts import counts_in

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

SHARDS = [random.Random(shard).choices(range(1000), k=500) for shard in range(3)]
SUM = "awk '{ sum += $1 } END { print sum }'"
SERVICE_PORT = 10080
AURORA = """
fetch = Process(name = 'fetch', cmdline = 'curl -fsS -o input URL/shard/{{mesos.instance}}')
add = Process(name = 'add', cmdline = '''curl -fsS URL/hold/aurora/{{mesos.instance}} && SUM input >sum''')
store = Process(name = 'store', cmdline = 'curl -fsS -T sum URL/aurora/{{mesos.instance}}')

jobs = [Job(
  cluster = 'lab', role = 'data', environment = 'prod', name = 'sums', instances = 3,
  constraints = {'host': 'limit:1'},
  task = SequentialTask(processes = [fetch, add, store], resources = Resources(cpu = 0.1, ram = 64*MB, disk = 8*MB)))]
"""
# The first half of the partitions waits until every host has an executor, and the second half waits for the power cut.
SPARK_GATE = """
import urllib.request
def gate(index, lines):
    urllib.request.urlopen(f"URL/hold/{'first' if index < 6 else 'second'}/{index}")
    return lines
"""
HADOOP_MAPS = 6


@pytest.fixture(scope="module")
def _scheduler_site(tmp_path_factory):
    with scheduler_site(tmp_path_factory.mktemp("journals")) as site:
        yield site


@pytest.fixture
def site(_scheduler_site):
    _scheduler_site.reset()
    return _scheduler_site


@pytest.fixture
def work(site):
    with work_server() as server:
        yield server


def import_file(site, kind, text):
    (site.project / kind).write_text(text)
    site.nomadpy(f"import -apply {kind} {kind}")


def start_marathon_app(site, url):
    app = {
        "id": "/shop/digest",
        "cmd": "sha256sum <0 >index.html; exec busybox httpd -f -p $HOST:$PORT0",
        "fetch": [{"uri": f"{url}/shard/0"}],
        "instances": 3,
        "cpus": 0.1,
        "mem": 64,
        "constraints": [["hostname", "GROUP_BY"]],
        "portDefinitions": [{"port": SERVICE_PORT}],
        "healthChecks": [{"protocol": "MESOS_HTTP", "path": "/", "intervalSeconds": 5}],
    }
    import_file(site, "marathon", json.dumps(app))


def digest_from(host):
    with contextlib.closing(http.client.HTTPConnection(host.address, SERVICE_PORT, 30)) as app:
        app.request("GET", "/")
        return app.getresponse().read().decode().split()[0]


def start_chronos_chain(site, url):
    """Return the ID of the launch. Each job needs its parent's result, and none may be retried."""
    commands = {
        "extract": f"curl -fsS {url}/shard/0 {url}/shard/1 >rows && curl -fsS -T rows {url}/rows",
        "square": f"curl -fsS {url}/rows {url}/hold/chronos/square >rows"
        f" && awk '{{ print $1 * $1 }}' rows >squares && curl -fsS -T squares {url}/squares",
        "report": f"curl -fsS {url}/squares | {SUM} >sum && curl -fsS -T sum {url}/chronos",
    }
    triggers = [{"schedule": "R//P1D"}, {"parents": ["extract"]}, {"parents": ["square"]}]
    jobs = [
        {"name": name, "command": command, "retries": 0, **trigger}
        for (name, command), trigger in zip(commands.items(), triggers, strict=True)
    ]
    import_file(site, "chronos", json.dumps(jobs))
    return site.wait(lambda: list(site.api.jobs(prefix="extract/")), "the launch")[0].id


@contextlib.contextmanager
def mesos_framework(site, url, master):
    """Run the framework on the laptop, behind the manual's TLS tunnel. Yields a future for its output."""
    # The HTTP parser of pymesos does not compile on newer versions.
    python = partners.partner("python3.10", "python=3.10", from_path=False)
    partners.install(python, "-m", "pip", "install", "-q", "pymesos==0.3.15")
    shutil.copy(partners.debian_program("socat", "socat"), site.project)
    (site.project / "mesos.hcl").write_text(
        'namespace "default" { capabilities = ["read-job", "submit-job"] }'
    )
    site.nomadpy("acl policy apply mesos mesos.hcl")
    token = site.laptop.attempt("nomadpy acl token create -policy mesos -json", "2>/dev/null")
    command = (
        f"curl -fsS {url}/shard/$SHARD {url}/hold/mesos/$SHARD | {SUM} >sum"
        f" && curl -fsS -T sum {url}/mesos/$SHARD"
    )
    arguments = ["127.0.0.1:5050", json.loads(token.stdout)["SecretID"], "3", command]
    framework = shlex.join(
        [str(python), str(ROOT / "tests/support/drill/mesos_framework.py"), *arguments]
    )
    manual = Section("how-to/frameworks", "Run a Mesos framework").text
    tunnel = re.search(r"`(socat .*?)`", manual)[1].replace("HOST", master.address)
    script = f"./{tunnel} & trap 'kill $!' EXIT; timeout 900 {framework}"
    with ThreadPoolExecutor() as pool:
        yield pool.submit(site.laptop.attempt, script, ">../mesos.log 2>&1")


def test_marathon_chronos_aurora_and_mesos_work_survives_the_loss_of_the_leader(site, work):
    work.files |= {
        f"/shard/{index}": "".join(f"{number}\n" for number in shard)
        for index, shard in enumerate(SHARDS)
    }
    launch = start_chronos_chain(site, work.url)
    start_marathon_app(site, work.url)
    import_file(site, "aurora", AURORA.replace("URL", work.url).replace("SUM", SUM))
    (lost,) = site.wait(
        lambda: [host for host in site.hosts if work.tasks_at("chronos", host)],
        "the chain's second job",
    )
    survivors = [host for host in site.hosts if host is not lost]
    site.make_leader(lost)
    with mesos_framework(site, work.url, survivors[0]) as framework:
        site.wait(
            lambda: len(work.arrivals["aurora"]) == len(work.arrivals["mesos"]) == 3,
            "every Aurora instance and Mesos task",
        )
        (instance,), (shard,) = work.tasks_at("aurora", lost), work.tasks_at("mesos", lost)
        assert lost in site.hosts_of("shop-digest")
        report = site.cut_power(lost)
        for gate in ("chronos", "aurora", "mesos"):
            work.gates[gate].set()

        site.wait(
            lambda: (
                lost not in site.hosts_of("shop-digest")
                and len(site.api.instances("shop-digest")) == 3
            ),
            "three healthy instances",
        )
        digest = hashlib.sha256(work.files["/shard/0"].encode()).hexdigest()
        assert {digest_from(host) for host in survivors * 6} == {digest}
        report("Marathon recovered")

        site.wait_for_success("data-prod-sums")
        assert [int(work.files[f"/aurora/{index}"]) for index in range(3)] == [*map(sum, SHARDS)]
        assert sorted(task for task, _ in work.arrivals["aurora"]) == sorted(
            ["0", "1", "2", instance]
        )
        report("Aurora finished")

        site.wait_for_success(launch)
        assert int(work.files["/chronos"]) == sum(number**2 for number in SHARDS[0] + SHARDS[1])
        assert len(work.arrivals["chronos"]) == 2
        report("Chronos finished")

        status = framework.result().returncode
        updates = (site.laptop.host.home / "mesos.log").read_text()
        assert status == 0, updates
        assert [int(work.files[f"/mesos/{index}"]) for index in range(3)] == [*map(sum, SHARDS)]
        assert f"TASK_LOST shard-{shard}-" in updates
        assert sorted(task for task, _ in work.arrivals["mesos"]) == sorted(["0", "1", "2", shard])
        report("Mesos finished")


def manual_commands(heading):
    return [step.command for step in Section("how-to/data-jobs", heading).steps]


def dispatched_job(output):
    return re.search(r"\S+/dispatch-[\w-]+", output)[0]


def start_spark(site, work, workers):
    """Type the manual's commands, and return the application's job ID."""
    program = site.project / "docs/spark/wordcount.py"
    gated = program.read_text().replace(".flatMap", ".mapPartitionsWithIndex(gate).flatMap")
    (site.project / "gated.py").write_text(SPARK_GATE.replace("URL", work.url) + gated)
    script = (
        " && ".join(manual_commands("Spark"))
        .replace("docs/spark/cluster.hcl", f"-var max_workers={workers} docs/spark/cluster.hcl")
        .replace("/etc/services 4", f"{TEXT} 12")
        .replace("docs/spark/wordcount.py", "gated.py")
    )
    return dispatched_job(site.laptop.type_in(script))


def test_spark_counts_words_exactly_when_a_worker_loses_power(site, work):
    expected = site.install("spark", data_runtimes.spark_home())
    job_id = start_spark(site, work, workers=3)

    def every_host_reached(gate):
        assert site.api.job(job_id).status != "dead", site.log(job_id, "driver", "")
        return all(work.tasks_at(gate, host) for host in site.hosts)

    site.wait(lambda: every_host_reached("first"), "an executor on every host")
    work.gates["first"].set()
    site.wait(lambda: every_host_reached("second"), "half of the maps")
    spared = {*site.hosts_of("spark", "master"), *site.hosts_of(job_id)}
    lost = next(host for host in site.hosts if host not in spared)
    (interrupted,) = work.tasks_at("second", lost)
    report = site.cut_power(lost)
    work.gates["second"].set()
    assert counts_in(site.output_of(job_id)) == expected
    report("Spark finished")
    # Spark reran the interrupted map, and those whose output was on the lost host, but no others.
    for gate, rerun in (("first", work.tasks_at("first", lost)), ("second", [interrupted])):
        assert set(rerun) <= {
            task for task, address in work.arrivals[gate] if address != lost.address
        }
    assert len(work.arrivals["first"]) == 6 + len(work.tasks_at("first", lost))


def test_a_spark_application_starts_over_when_its_driver_loses_power(site, work):
    expected = site.install("spark", data_runtimes.spark_home())
    job_id = start_spark(site, work, workers=2)
    # Until the master drops the first run, no executor is free for the second.
    site.wait(lambda: len(work.arrivals["first"]) == 2, "a map on each worker")
    (lost,) = site.hosts_of(job_id)
    report = site.cut_power(lost)
    for gate in ("first", "second"):
        work.gates[gate].set()
    assert counts_in(site.output_of(job_id)) == expected
    assert site.hosts_of(job_id, status="lost") == [lost]
    report("Spark finished")


def java_processes(host, main_class):
    """Return the command lines of the JVMs that run a class."""
    commands = []
    for pid in host.pids(main_class):
        with contextlib.suppress(psutil.Error):
            commands.append(" ".join(psutil.Process(pid).cmdline()))
    return commands


def start_hadoop(site):
    """Return the manual's three dispatch commands."""
    commands = [
        command.replace("node-1", site.hosts[0].name)
        for command in manual_commands("Hadoop")
        if "nomadpy " in command
    ]
    for command in commands[:-3]:
        site.laptop.type_in(command)
    # A relative path must name the same file in each dispatch.
    return [command.replace(" /counts", " counts") for command in commands[-3:]]


def test_hadoop_counts_words_exactly_when_a_worker_loses_power(site):
    files = data_runtimes.hadoop_files()
    expected = site.install("hadoop", files / "jars")
    shutil.copy(files / "wordcount.jar", site.project)
    put, count, cat = start_hadoop(site)
    put = put.replace("/etc/services", TEXT)
    site.wait_for_success(dispatched_job(site.laptop.type_in(put)))
    split_bytes = site.hosts[0].path(TEXT).stat().st_size // HADOOP_MAPS + 1
    option = f"-D mapreduce.input.fileinputformat.split.maxsize={split_bytes}"
    job_id = dispatched_job(site.laptop.type_in(count.replace("WordCount", f"WordCount {option}")))

    def worker_with_a_map():
        assert site.api.job(job_id).status != "dead", site.log(job_id, "client", "")
        for host in site.hosts[1:]:
            tasks = java_processes(host, "org.apache.hadoop.mapred.YarnChild")
            if tasks and not host.pids("org.apache.hadoop.mapreduce.v2.app.MRAppMaster"):
                return host
        return None

    lost = site.wait(worker_with_a_map, "a running map", every_s=0.5)
    lost.freeze()
    tasks = " ".join(java_processes(lost, "org.apache.hadoop.mapred.YarnChild"))
    interrupted = set(re.findall(r"attempt_\w+_m_\w+", tasks))
    assert interrupted
    report = site.cut_power(lost)
    site.wait_for_success(job_id)
    report(f"Hadoop lost {', '.join(sorted(interrupted))} and finished")
    (launched,) = site.log(job_id, "client", "Launched map tasks")
    assert int(launched.split("=")[1]) >= HADOOP_MAPS + len(interrupted)
    assert counts_in(site.output_of(dispatched_job(site.laptop.type_in(cat)))) == expected

    # A file that HDFS has acknowledged is on the disks, even if the other hosts lose power next.
    site.wait_for_success(dispatched_job(site.laptop.type_in(put.replace(" /text", " /copy"))))
    survivors = [host for host in site.hosts if host is not lost]
    on_each(survivors, Host.power_off)
    on_each(site.hosts, Host.power_on)
    copies = f"find /var/lib/nomadpy/host_volumes -name 'blk_*' -exec cmp -s {TEXT} {{}} ';' -print"
    assert [len(host.run(copies).split()) for host in survivors] == [2, 2]
