"""Three default hosts without an application, and what a test needs to follow batch work on them."""

import contextlib
import re
import shutil
import time

from jepsen_style.lab.lab import on_each

from nomadpy import sdk
from tests.support.docs.doc_blocks import ROOT
from tests.support.drill import data_runtimes
from tests.support.drill.default_site import default_site
from tests.support.waiting import wait
from tests.support.word_counts import write_text

TEXT = "/usr/local/share/text"
TIMEOUT_S = 900


@contextlib.contextmanager
def scheduler_site(logs):
    with default_site(logs) as site:
        site.create_cluster()
        yield SchedulerSite(site)


class SchedulerSite:
    """The user types commands on the laptop, and the test watches through `api`."""

    def __init__(self, site):
        self.hosts, self.laptop, self.project = site.hosts, site.laptop, site.project
        self.nomadpy = site.nomadpy
        settings = self.hosts[0].path("/etc/nomadpy")
        token = re.search(r"NOMAD_TOKEN=(\S+)", (settings / "admin.env").read_text())[1]
        ca_file = shutil.copy(settings / "nomad-agent-ca.pem", str(self.project))
        self._clients = {
            host: sdk.Client(f"https://{host.address}:4646", token=token, ca_cert=ca_file)
            for host in self.hosts
        }

    @property
    def api(self):
        return next(client for host, client in self._clients.items() if host.is_on)

    def reset(self):
        """Boot any host that is off, remove all jobs and their variables, and wait until the cluster tolerates a power cut."""
        for host in self.hosts:
            host.power_on()
        for job in list(self.api.jobs()):
            self.api.stop(job.id, purge=True)
        for variable in list(self.api.variables(prefix="nomad/jobs/")):
            self.api.delete_variable(variable.path)
        wait(self.has_every_host, "every host to be a healthy voter and a ready node")

    def has_every_host(self):
        with contextlib.suppress(sdk.NomadError):
            health = self.api.request("GET", "/v1/operator/autopilot/health")
            ready = sum(node.status == "ready" for node in self.api.nodes())
            return health["FailureTolerance"] == 1 and ready == len(self.hosts)
        return False

    def install(self, example, directory):
        """Give each host Java, a runtime and the file TEXT, and the laptop the example. Returns the word counts of TEXT."""
        shutil.copytree(
            ROOT / "docs" / example, self.project / "docs" / example, dirs_exist_ok=True
        )
        text = self.project / "text"
        word_counts = write_text(text, 20_000)

        def provision(host):
            data_runtimes.install_java(host)
            if not host.path(f"/usr/local/{example}").exists():
                data_runtimes.install(host, directory, f"/usr/local/{example}")
            host.run(f"cp {text} {TEXT} && sync {TEXT}")

        on_each(self.hosts, provision)
        return word_counts

    def make_leader(self, host):
        address = f"{host.address}:4647"
        if self.api.request("GET", "/v1/status/leader") != address:
            path = "/v1/operator/raft/transfer-leadership"
            self.api.request("PUT", path, query={"address": address})
        wait(lambda: self.api.request("GET", "/v1/status/leader") == address, "the new leader")

    def cut_power(self, host):
        """Return a function that prints how long after the cut something happened."""
        host.power_off()
        cut_at = time.monotonic()
        print(f"{time.strftime('%X')} {host.name} lost power", flush=True)
        return lambda event: print(f"{event} after {time.monotonic() - cut_at:.0f} s", flush=True)

    def hosts_of(self, job_id, group="", status="running"):
        """Return the host of each of a job's allocations that has this status."""
        by_name = {host.name: host for host in self.hosts}
        return [
            by_name[alloc.node_name]
            for alloc in self.api.allocations(job_id)
            if alloc.client_status == status and group in ("", alloc.task_group)
        ]

    def log(self, job_id, task, grep):
        """Return the lines of a task's output that match a pattern."""
        return [line.message for line in self.api.logs(job_id, task=task, grep=grep)]

    def wait(self, condition, what, every_s=2):
        """Like `wait`, but poll less often and for longer, because the JVMs need the CPU."""
        deadline = time.monotonic() + TIMEOUT_S
        while not (result := condition()):
            assert time.monotonic() < deadline, f"timed out waiting for {what}"
            time.sleep(every_s)
        print(f"{time.strftime('%X')} Saw {what}", flush=True)
        return result

    def wait_for_success(self, job_id):
        self.wait(lambda: self.api.job(job_id).status == "dead", f"the end of {job_id}")
        if self.hosts_of(job_id, status="failed") or not self.hosts_of(job_id, status="complete"):
            raise AssertionError("\n".join(line.message for line in self.api.logs(job_id)))

    def output_of(self, job_id):
        """Wait for a job with one task, and read its output as the manual says to."""
        self.wait_for_success(job_id)
        done = self.laptop.attempt(f"nomadpy alloc logs -job {job_id}", "2>../errors")
        assert done.returncode == 0, (self.laptop.host.home / "errors").read_text()
        return done.stdout
