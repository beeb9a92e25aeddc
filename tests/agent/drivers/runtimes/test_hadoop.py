"""The jobs of docs/hadoop with a real Hadoop from Maven Central."""

import os
import re
import subprocess
from pathlib import Path

import pytest

from nomadpy import sdk
from nomadpy.demo.client import until
from tests.support.agent.exec_tasks import open_to_all
from tests.support.real_cluster import real_cluster
from tests.support.word_counts import LOOPBACK, counts_in, kill_node, write_text

FILES = Path(__file__).parents[4] / "docs" / "hadoop"
TIMEOUT_S = 900
MAPS = 4
# A dozen JVMs start on one machine; without the optimizing compiler they take much less CPU.
QUICK_JAVA = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC"
SHELL = "org.apache.hadoop.fs.FsShell"
CLIENT = """
client {{
  cpu_total_compute = 4000
  chroot_env {{
    "/bin"   = "/bin"
    "/etc"   = "/etc"
    "/lib"   = "/lib"
    "/lib64" = "/lib64"
    "/usr"   = "/usr"
    "{root}/files" = "/files"
  }}
  host_volume "hadoop" {{ path = "{root}/volume" }}
}}
"""


def example(name):
    return sdk.load_job(FILES / name, variables={"master_node": "node-1"})


def test_the_deployment_waits_for_every_daemon_to_listen():
    master, worker = example("cluster.hcl").task_groups
    checked = [
        {check.port_label for service in group.services for check in service.checks or ()}
        for group in (master, worker)
    ]
    assert checked == [{"hdfs", "yarn"}, {"ipc", "containers"}]
    assert [dependency.group for dependency in worker.depends_on] == ["master"]


def test_a_datanode_syncs_a_block_before_it_acknowledges_it():
    _, worker = example("cluster.hcl").task_groups
    (datanode,) = [task for task in worker.tasks if task.name == "datanode"]
    files = {template.dest_path: template.embedded_tmpl for template in datanode.templates}
    assert "<name>dfs.datanode.synconclose</name><value>true<" in files["local/conf/hdfs-site.xml"]


def test_no_daemon_can_turn_its_address_into_a_name_that_resolves_to_loopback():
    tasks = [task for group in example("cluster.hcl").task_groups for task in group.tasks]
    for task in (task for task in tasks if task.driver == "java"):
        assert "-Djdk.net.hosts.file=/local/conf/hosts" in task.config["jvm_options"]
        files = {template.dest_path: template.embedded_tmpl for template in task.templates}
        assert [line.split()[0] for line in files["local/conf/hosts"].splitlines()] == ["127.0.0.1"]


def test_all_clients_share_one_home_directory():
    assert example("submit.hcl").task_groups[0].tasks[0].env["HADOOP_USER_NAME"] == "nobody"


@pytest.fixture
def files(tmp_path, monkeypatch):
    """What the tasks see as /files: Hadoop in `jars`, and the application."""
    monkeypatch.setenv("JAVA_TOOL_OPTIONS", QUICK_JAVA)
    directory = open_to_all(tmp_path) / "files"
    directory.mkdir()
    fetch = ["mvn", "-B", "-q", "-f", FILES / "pom.xml", "dependency:copy-dependencies"]
    fetch.append(f"-DoutputDirectory={directory}/jars")
    # Maven checks for updates even if it has every file, which takes minutes without a network.
    if subprocess.run([*fetch, "--offline"], capture_output=True, check=False).returncode:
        subprocess.run(fetch, check=True)
    for command in (
        ["javac", "-proc:none", "-cp", "jars/*", "-d", ".", FILES / "WordCount.java"],
        ["jar", "cf", "wordcount.jar", "WordCount.class"],
    ):  # fmt: skip
        subprocess.run(command, cwd=directory, check=True)
    return directory


@pytest.fixture
def cluster(files, tmp_path):

    (tmp_path / "volume").mkdir()
    (tmp_path / "volume").chmod(0o777)
    with real_cluster(servers=1, client_extra=LOOPBACK + CLIENT.format(root=tmp_path)) as running:
        run = ["job", "run", "-detach", "-var", "jars=/files/jars"]
        sizes = ["-var", "heap_mb=160", "-var", "container_mb=512"]
        master = ["-var", f"master_node={running.clients[0].name}"]
        running.command(running.servers[0], *run, *sizes, *master, str(FILES / "cluster.hcl"))
        running.command(running.servers[0], *run, *master, str(FILES / "submit.hcl"))
        yield running
        print(running.explain("hadoop"))
        for log in running.folder.glob("client-*/data/alloc/*/alloc/logs/*.stderr.0"):
            print(log, log.read_text()[-2500:])


def dispatch(cluster, command, *payload):
    words = ["job", "dispatch", "-detach", "-meta", f"command={command}", "hadoop-submit", *payload]
    child = re.findall(
        r"hadoop-submit/dispatch-[\w-]+", cluster.command(cluster.servers[0], *words)
    )[0]

    def started():
        return [alloc for alloc in cluster.allocs(child) if alloc["ClientStatus"] != "pending"]

    return until(started, seconds=TIMEOUT_S, what=command, every_s=1)[0]


def has_exited(cluster, alloc):
    return cluster.alloc(alloc["ID"])["ClientStatus"] != "running"


def output_of(cluster, alloc):
    until(lambda: has_exited(cluster, alloc), seconds=TIMEOUT_S, what="the client", every_s=1)
    errors = cluster.logs(alloc, task="client", kind="stderr")
    assert cluster.alloc(alloc["ID"])["ClientStatus"] == "complete", errors
    return cluster.logs(alloc, task="client")


def node_with_maps(cluster):
    """A node other than the master's whose containers do not include the first, which is the ApplicationMaster."""
    for node in cluster.clients[1:]:
        containers = [
            path.name for path in node.folder.glob("data/alloc/*/alloc/data/containers/*/*")
        ]
        if containers and not any(name.endswith("_000001") for name in containers):
            return node.name
    raise AssertionError("no worker has run a map")


@pytest.mark.real_time
@pytest.mark.long
def test_a_word_count_is_exact_although_a_worker_is_killed_halfway(cluster, files):
    expected = write_text(files / "text", 20_000)
    cluster.wait_allocs("hadoop", "running", 4, seconds=TIMEOUT_S)
    (master,) = [alloc for alloc in cluster.allocs("hadoop") if alloc["TaskGroup"] == "master"]
    for task, text in (
        ("namenode", "Adding new storage ID"),
        ("resourcemanager", "registered with capability"),
    ):
        until(
            lambda task=task, text=text: cluster.logs(master, task=task, kind="stderr").count(text) >= 3,
            seconds=TIMEOUT_S, what=f"three workers at the {task}", every_s=1,
        )  # fmt: skip
    output_of(cluster, dispatch(cluster, f"{SHELL} -put /files/text /text"))
    options = {
        "mapreduce.input.fileinputformat.split.maxsize": os.path.getsize(files / "text") // MAPS
        + 1,
        "mapreduce.job.reduce.slowstart.completedmaps": 1,
        "mapreduce.map.java.opts": QUICK_JAVA,
        "mapreduce.reduce.java.opts": QUICK_JAVA,
        "yarn.app.mapreduce.am.command-opts": f"-Xmx200m {QUICK_JAVA}",
    }
    flags = " ".join(f'-D "{name}={value}"' for name, value in options.items())
    client = dispatch(cluster, f"WordCount {flags} /text /counts", str(files / "wordcount.jar"))

    def progress():
        return cluster.logs(client, task="client", kind="stderr")

    until(
        lambda: re.search(r"map (50|75)% reduce 0%", progress()) or has_exited(cluster, client),
        seconds=TIMEOUT_S, what="half of the maps", every_s=0.5,
    )  # fmt: skip
    assert not has_exited(cluster, client), progress()
    kill_node(cluster, node_with_maps(cluster))
    output_of(cluster, client)
    assert int(re.search(r"Launched map tasks=(\d+)", progress())[1]) > MAPS
    assert (
        counts_in(output_of(cluster, dispatch(cluster, f"{SHELL} -cat /counts/part-*"))) == expected
    )
