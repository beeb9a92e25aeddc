"""Install Java, Spark and Hadoop on lab hosts, in the directories that docs/how-to/data-jobs.md names."""

import importlib.util
import subprocess
from pathlib import Path

from jepsen_style.lab import disks

from tests.support import partners
from tests.support.docs.doc_blocks import ROOT

_MODULES = (
    "java.se,jdk.charsets,jdk.crypto.ec,jdk.httpserver,jdk.incubator.vector,jdk.management,"
    "jdk.naming.dns,jdk.net,jdk.security.auth,jdk.unsupported,jdk.zipfs"
)
# A dozen JVMs start on one machine; without the optimizing compiler they take much less CPU.
_QUICK_JAVA = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC"


def java_runtime():
    """Return a self-contained copy of this machine's Java."""

    def link(directory):
        options = [f"--add-modules={_MODULES}", f"--add-options={_QUICK_JAVA}"]
        subprocess.run(["jlink", *options, f"--output={directory}/java"], check=True)
        subprocess.run([directory / "java/bin/java", "-Xshare:dump"], check=True)

    version = subprocess.check_output(["jlink", "--version"])
    return disks.cached("java", version + f"{_MODULES} {_QUICK_JAVA}".encode(), link) / "java"


def spark_home():
    spec = importlib.util.find_spec("pyspark")
    assert spec, "PySpark is missing: `./run test-long` installs it"
    return Path(spec.origin).parent


def hadoop_files():
    """Return a directory with Hadoop in `jars`, and the example's wordcount.jar."""
    pom, source = ROOT / "docs/hadoop/pom.xml", ROOT / "docs/hadoop/WordCount.java"

    def build(directory):
        fetch = ["mvn", "-B", "-q", "-f", pom, "dependency:copy-dependencies"]
        partners.install(*fetch, f"-DoutputDirectory={directory}/jars")
        for command in (
            ["javac", "-proc:none", "-cp", "jars/*", "-d", ".", source],
            ["jar", "cf", "wordcount.jar", "WordCount.class"],
        ):
            subprocess.run(command, cwd=directory, check=True)

    return disks.cached("hadoop", pom.read_bytes() + source.read_bytes(), build)


def install(host, directory, target):
    """Copy one of this machine's directories to a host's disk."""
    with subprocess.Popen(["tar", "-cC", directory, "."], stdout=subprocess.PIPE) as archive:
        host.feed(f"mkdir -p {target}; tar -xC {target}", archive.stdout)
    assert archive.returncode == 0


def install_java(host):
    if host.attempt("command -v java").returncode:
        install(host, java_runtime(), "/usr/lib/jvm/java")
        host.run("ln -s /usr/lib/jvm/java/bin/java /usr/bin/java && sync -f /")
