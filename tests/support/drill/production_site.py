"""The production drill's three hosts and application, and the frame that measures and checks each step."""

import contextlib
import dataclasses
import re
import secrets
import shutil
import ssl
import time
from concurrent.futures import ThreadPoolExecutor

from nomadpy.demo.client import ApiClient, ApiError
from tests.support.docs.doc_blocks import ROOT
from tests.support.drill import production_checks as checks
from tests.support.drill.drill_load import Stream
from tests.support.drill.drill_manual import printed_join_command
from tests.support.drill.production_client import Client, request
from tests.support.drill.production_image import import_base_image
from tests.support.waiting import wait, wait_for_none

SERVICES = {"ledger-db": 1, "ledger-web": 3, "journal": 1}
"""The long-running jobs and their counts."""


@dataclasses.dataclass
class StepResult:
    """One row of the drill's table."""

    step: str
    seconds: int
    writes_sent: int
    writes_failed: int
    writes_verified: int


class ProductionSite:
    """Every host is a server and a client.

    console: where the operator works. storage: has the volumes, in a bind-mounted data directory.
    guarded: has a default-deny firewall. project: the Compose project. release: what the web instances should serve.
    """

    def __init__(self, lab, package, record):
        self.lab = lab
        self.hosts = [package.add_host(lab, name) for name in ("console", "storage", "guarded")]
        self.console, self.storage, self.guarded = self.hosts
        self.storage.write("/etc/fstab", "/var/lib/disk /var/lib/nomadpy none bind")
        self.storage.run("mkdir /var/lib/{disk,nomadpy} && systemctl daemon-reload && mount -a")
        self.guarded.install("ufw")
        self.guarded.run("ufw default deny routed && ufw --force enable && sync -f /")
        self.ca_file = lab.shared / "ca.pem"
        self.project = self.console.home / "ledger"
        self.release, self.password = "1", secrets.token_hex()
        self.known_allocations = set()
        self.is_reusable = False
        self._record = record
        self._samples, self._double_writers = [], []

    @contextlib.contextmanager
    def deployed(self):
        """Create the cluster, deploy the application, and keep the client writing."""
        started = time.time()
        self.create_cluster()
        with contextlib.ExitStack() as streams:
            self._observer = Stream(self._observe, self.running_hosts, 1)
            streams.callback(self._observer.stop)
            self._deploy()
            self.client = Client(self.running_hosts, self._tls)
            streams.callback(self.client.stop)
            self._check("Install and deploy", started, outage=False)
            self.is_reusable = True
            yield self

    def create_cluster(self):
        with ThreadPoolExecutor() as pool:
            image = pool.submit(import_base_image, self.console)
            self.type_in(self.console, "nomadpy cluster init")
            config = self.console.path("/etc/nomadpy")
            shutil.copy(config / "nomad-agent-ca.pem", self.ca_file)
            self._token = re.search(r"NOMAD_TOKEN=(\S+)", (config / "admin.env").read_text())[1]
            self._tls = ssl.create_default_context(cafile=self.ca_file)
            # Not every kernel has WireGuard. Those that do still use it.
            self.nomadpy("network enable -allow-unencrypted")
            printed = self.nomadpy("cluster token create -server")
            join = printed_join_command(printed, "-server -client").command
            join = f"set -o pipefail; {join} 2>&1 | tee join.log"
            joins = [pool.submit(self.type_in, host, join) for host in self.hosts[1:]]
            self._open_ports(self.guarded)
            for future in (image, *joins):
                future.result()
        self.wait_for_cluster()

    def _open_ports(self, host):
        """Run the commands that `cluster join` prints. It keeps waiting until the other servers can reach this one."""
        log = host.home / "join.log"
        wait(lambda: log.exists() and "nomadpy doctor" in log.read_text(), "the host checks")
        commands = re.findall(r"`(ufw .*?)`", log.read_text())
        assert commands, f"`cluster join` printed no firewall command:\n{log.read_text()}"
        self.type_in(host, "; ".join(commands))

    def _deploy(self):
        shutil.copytree(ROOT / "tests/drill/application", self.project, dirs_exist_ok=True)
        for name in ("db_password.txt", "web_password.txt"):
            (self.project / name).write_text(self.password)
        self.nomadpy("volume create journal-volume.hcl")
        self.nomadpy("job run -detach journal.hcl")
        wait(lambda: checks.writers(self.processes(), "journal"), "the exec task to start")
        wait_for_none(lambda: self._double_writers + checks.leaks(self), checks.DETECTION_S)
        self.nomadpy("up")
        wait_for_none(self._recovery_errors)
        for host in self.hosts:
            wait(lambda host=host: request(host, self._tls), f"the ingress of {host.name}")
        nodes = {alloc["NodeName"] for alloc in self.running("ledger-web")}
        assert self.guarded.name in nodes, "no web instance runs behind the firewall"

    # -- what steps use ---------------------------------------------------------------------------

    @contextlib.contextmanager
    def step(self, name, *, outage=False):
        """Run the body while the client writes, wait for the site to recover, and check it.

        outage: whether requests may fail.
        """
        self.is_reusable = False
        yield
        self._check(name, self._checked_until, outage=outage)
        self.is_reusable = True

    def type_in(self, host, command, *, fails=False):
        done = host.attempt(command)
        print(f"{time.strftime('%X')} {host.name}$ {command}\n{done.stdout}", end="", flush=True)
        assert bool(done.returncode) == fails, (
            f"{command}: exit code {done.returncode}\n{done.stdout}"
        )
        return done.stdout

    def nomadpy(self, arguments, *, fails=False):
        """Run a command as the operator, in the project's directory, and return its output."""
        self.project.mkdir(exist_ok=True)
        command = f". /etc/nomadpy/admin.env; cd ledger; nomadpy {arguments}"
        return self.type_in(self.console, command, fails=fails)

    def change_code(self):
        """Change the web service's source. The step must end with every instance on this release."""
        self.release = str(int(self.release) + 1)
        (self.project / "web/release").write_text(self.release)

    @contextlib.contextmanager
    def edited(self, name, old, new):
        """Replace text in a project file until the block ends."""
        file = self.project / name
        text = file.read_text()
        assert old in text, f"{name} does not contain {old!r}"
        file.write_text(text.replace(old, new))
        yield
        file.write_text(text)

    def get(self, path, **query):
        """Query the API, waiting out elections and agent restarts."""
        return wait(lambda: [self._api(self.running_hosts()[0]).get(path, **query)], path)[0]

    def running_hosts(self):
        return [host for host in self.hosts if host.is_on]

    def processes(self):
        return [process for host in self.running_hosts() for process in host.processes()]

    def leader(self):
        address = wait(lambda: self.get("/v1/status/leader"), "a leader")
        return next(host for host in self.hosts if address == f"{host.address}:4647")

    def make_leader(self, host):
        if self.leader() is not host:
            self.nomadpy(f"operator raft transfer-leadership -peer-address {host.address}:4647")
            wait(lambda: self.leader() is host, "the leadership transfer")

    def host_of(self, node_id):
        name = self.get(f"/v1/node/{node_id}")["Name"]
        return next(host for host in self.hosts if host.name == name)

    def allocations(self):
        allocs = self.get("/v1/allocations")
        self.known_allocations.update(alloc["ID"] for alloc in allocs)
        return allocs

    def running(self, job):
        return [
            a for a in self.allocations() if (a["JobID"], a["ClientStatus"]) == (job, "running")
        ]

    def task_starts(self):
        """Return when each running task started."""
        return {
            (alloc["ID"], task): state["StartedAt"]
            for job in SERVICES
            for alloc in self.running(job)
            for task, state in alloc["TaskStates"].items()
        }

    def health(self, job):
        return self.get(f"/v1/job/{job}/health")

    def wait_until_unhealthy(self, job):
        wait(lambda: self.health(job)["State"] != "healthy", f"{job} to be reported as unhealthy")

    def wait_for_cluster(self):
        """Wait until every server is a healthy voter, so that the cluster tolerates the next fault."""
        wait_for_none(self._cluster_errors)

    # -- checks -----------------------------------------------------------------------------------

    def _api(self, host):
        return ApiClient(f"{host.address}:4646", self._tls, token=self._token)

    def _observe(self, host, _number):
        processes = self.processes()
        for volume in checks.VOLUME_FILES:
            if len(pids := checks.writers(processes, volume)) > 1:
                self._double_writers.append(f"volume {volume} had several writers: {pids}")
        states = {job: self._api(host).get(f"/v1/job/{job}/health")["State"] for job in SERVICES}
        if not self._samples or states != self._samples[-1].states:
            print(time.strftime("%X"), states, flush=True)
        self._samples.append(checks.Sample(time.time(), states))

    def _cluster_errors(self):
        try:
            servers = self._api(self.console).get("/v1/operator/autopilot/health")["Servers"]
        except (ApiError, OSError) as error:
            return [f"the servers are unhealthy: {error}"]
        counts = {
            "healthy voters": sum(server["Voter"] and server["Healthy"] for server in servers),
            "ready": sum(node["Status"] == "ready" for node in self.get("/v1/nodes")),
            "in the cluster network": sum(
                bool(node["Backend"]) for node in self.get("/v1/network/status")["Nodes"] or ()
            ),
        }
        return [f"{n} hosts are {label}" for label, n in counts.items() if n != len(self.hosts)]

    def _recovery_errors(self):
        assert not self._double_writers, self._double_writers[0]
        errors = self._cluster_errors()
        for job, count in SERVICES.items():
            health, running = self.health(job), len(self.running(job))
            if (health["State"], running) != ("healthy", count):
                errors.append(
                    f"{job} is {health['State']} with {running} running: {health['Reason']}"
                )
        return errors or self._check_errors()

    def _check_errors(self):
        """The servers keep their old results until a restarted agent has run its checks, so query the agents."""
        errors = []
        for alloc in self.running("ledger-db") + self.running("ledger-web"):
            results = self.get(f"/v1/client/allocation/{alloc['ID']}/checks") or {}
            if {result["Status"] for result in results.values()} != {"success"}:
                errors.append(f"the checks of {alloc['Name']} do not pass: {results}")
        return errors

    def _traffic_errors(self):
        """Exactly the instances that are reported as healthy must respond, with the expected release."""
        expected = {(alloc["ID"], self.release) for alloc in self.running("ledger-web")}
        now = time.time()
        self.client.wait_until_steady()
        seen = {(reply.instance, reply.release) for reply in self.client.replies_since(now)}
        return [] if seen == expected else [f"responses came from {seen} instead of {expected}"]

    def _check(self, name, started, *, outage):
        # The client goes first, because the reported health may still be from before a fault.
        self.client.wait_until_steady()
        wait_for_none(self._recovery_errors)
        wait_for_none(self._traffic_errors, checks.DETECTION_S)
        wait_for_none(lambda: checks.volume_errors(self) + checks.leaks(self), 120)
        wait(lambda: self._samples[-1].time > time.time() - 5, "a recent health sample")
        acknowledged = list(self.client.ledger)
        errors = checks.ledger_errors(acknowledged, self.client.stored()) + self._double_writers
        self._checked_until = time.time()
        requests = self.client.since(started)
        errors += checks.health_errors(self._samples, requests)
        if not outage:
            errors += checks.false_alarms(s for s in self._samples if s.time > requests[0].ended)
        failed = [sent.error for sent in requests if sent.error]
        seconds = round(time.time() - started)
        result = StepResult(name, seconds, len(requests), len(failed), len(acknowledged))
        self._record(result)
        print(result, *failed[:10], sep="\n", flush=True)
        assert not errors, errors
        assert outage or not failed, failed
