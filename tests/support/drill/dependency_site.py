"""Two lab hosts with an application that needs every dependency of one of them, and an observer that does not use nomadpy."""

import contextlib
import http.client
import re
import shutil
import ssl
import subprocess
import tarfile
import threading
import time

from nomadpy.demo.client import ApiClient
from tests.support.docs.doc_blocks import ROOT
from tests.support.drill.dependency_faults import DATA_DIR
from tests.support.drill.drill_load import Stream
from tests.support.drill.drill_manual import printed_join_command
from tests.support.waiting import wait, wait_for_none

JOBS = ("site-web", "site-store", "talker")
"""Those with a route, which is the job's name in the domain `example`."""
_PROJECT = ROOT / "tests/drill/dependencies"
_ADDING_HOSTS = threading.Lock()
"""The lab is not thread-safe."""
_REQUEST_TIMEOUT_S = 5
_RESOLVER_UNIT = """
[Unit]
StartLimitIntervalSec=0
[Service]
ExecStart=python3 {script}
Restart=always
RestartSec=3
[Install]
WantedBy=multi-user.target
"""


class Observer:
    """Requests each job's page through a host's ingress twice a second, and looks at the hosts' processes."""

    def __init__(self, host):
        self._streams = {
            job: Stream(lambda host, _, job=job: _request(host, job), lambda: [host], 0.5)
            for job in JOBS
        }

    def works(self, job, for_s):
        """Whether requests have kept succeeding for this long."""
        since = time.time() - for_s
        requests = self._streams[job].requests
        recent = [request for request in requests if request.ended > since]
        return 0 < len(recent) < len(requests) and not any(request.error for request in recent)

    def failures(self):
        return {
            job: sum(bool(request.error) for request in stream.requests)
            for job, stream in self._streams.items()
        }

    def close(self):
        for stream in self._streams.values():
            stream.stop()


def _request(host, job):
    connection = http.client.HTTPConnection(host.address, timeout=_REQUEST_TIMEOUT_S)
    with contextlib.closing(connection):
        connection.request("GET", "/cgi-bin/check", headers={"Host": f"{job}.example"})
        response = connection.getresponse()
        if response.read() != b"ok":
            raise http.client.HTTPException(f"HTTP {response.status}")


def containers_of(host, service):
    """Return the PIDs of a service's containers. Each has one init process, with the service's name as an argument."""
    return host.pids(service) & host.pids("/sbin/docker-init")


class DependencySite:
    """steady: the server, which also runs the web service's peer. victim: a client with a separate data disk.

    With `on_server`, the victim is the leader of three servers.
    """

    def __init__(self, lab, release, name, *, on_server):
        with _ADDING_HOSTS:
            self.steady = release.add_host(lab, f"steady-{name}")
            self.victim = release.add_host(lab, f"victim-{name}", extra_disks=[DATA_DIR])
            self._voter = release.add_host(lab, f"voter-{name}") if on_server else None
        self._project = self.steady.home / "site"
        shutil.copytree(_PROJECT, self._project)
        (self._project / ".env").write_text(f"STEADY=steady-{name}\nVICTIM=victim-{name}\n")
        self._import_image()
        for host in (self.steady, self.victim):
            unit = _RESOLVER_UNIT.format(script=self._project / "resolver.py")
            host.write("/etc/systemd/system/resolver.service", unit)
            host.write("/etc/resolv.conf", "nameserver 127.0.0.53")
            host.run("systemctl enable --now resolver")
        self._create_cluster()
        self.nomadpy("up")
        self.nomadpy("job run -detach talker.hcl")

    def _import_image(self):
        archive_path = self.steady.home / "checks.tar"
        applets = subprocess.check_output(["busybox", "--list"], text=True).split()
        with tarfile.open(archive_path, "w") as archive:
            archive.add(shutil.which("busybox"), "bin/busybox")
            archive.add(_PROJECT / "check.sh", "www/cgi-bin/check")
            for applet in set(applets) - {"busybox"}:
                link = tarfile.TarInfo(f"bin/{applet}")
                link.type, link.linkname = tarfile.SYMTYPE, "busybox"
                archive.addfile(link)
        self.steady.run("docker import checks.tar checks:local && docker save -o saved.tar checks")
        self.victim.run(f"docker load -i {self.steady.home}/saved.tar")

    def _create_cluster(self):
        self.steady.write("/etc/nomadpy/own.hcl", 'server { ingress_tags = ["traefik"] }')
        self.steady.run("nomadpy cluster init")
        config = self.steady.path("/etc/nomadpy")
        token = re.search(r"NOMAD_TOKEN=(\S+)", (config / "admin.env").read_text())[1]
        tls = ssl.create_default_context(cafile=config / "nomad-agent-ca.pem")
        self.api = ApiClient(f"{self.steady.address}:4646", tls, token=token)
        # Not every kernel has WireGuard. Those that do still use it.
        self.nomadpy("network enable -allow-unencrypted")
        if self._voter is None:
            self.victim.run(printed_join_command(self.nomadpy("cluster token create")).command)
            return
        printed = self.nomadpy("cluster token create -server")
        self._voter.run(printed_join_command(printed, "-server").command)
        self.victim.run(printed_join_command(printed, "-server -client").command)
        wait(
            lambda: self.api.get("/v1/operator/autopilot/health")["FailureTolerance"],
            "three voters",
        )

    def close(self):
        for host in filter(None, (self.steady, self.victim, self._voter)):
            host.power_off()

    def nomadpy(self, arguments):
        return self.steady.run(f". /etc/nomadpy/admin.env; cd site; nomadpy {arguments}")

    def health(self, job):
        return self.api.get(f"/v1/job/{job}/health")

    def alerts(self):
        """Return those that are firing."""
        return [alert for alert in self.api.get("/v1/alerts") if not alert["ClearTime"]]

    def reset(self):
        """Bring the stateless work back to the victim, and wait until no report mentions an earlier fault."""
        if any(alert["Kind"] == "dependency-failed" for alert in self.alerts()):
            # An agent remembers exits for ten minutes.
            self.victim.run("systemctl restart nomadpy")
        wait_for_none(self._unhealthy_nodes)
        nodes = {node["Name"]: node["ID"] for node in self.api.get("/v1/nodes")}
        eligibility = f"/v1/node/{nodes[self.steady.name]}/eligibility"
        self.api.put(eligibility, {"Eligibility": "ineligible"})
        for job in JOBS:
            wait(lambda job=job: self._is_on_victim(job), f"{job} to run on the victim")
        self.api.put(eligibility, {"Eligibility": "eligible"})
        if self._voter is not None:
            wait(self._is_led_by_victim, "the victim to lead")
        wait_for_none(self._complaints)

    def _is_led_by_victim(self):
        """That is the harder case, because a follower keeps forwarding its client's reports."""
        address = f"{self.victim.address}:4647"
        if self.api.get("/v1/status/leader") == address:
            return True
        self.nomadpy(f"operator raft transfer-leadership -peer-address {address} || true")
        return False

    def _unhealthy_nodes(self):
        return [
            node["Name"]
            for node in self.api.get("/v1/nodes")
            if node["Status"] != "ready" or not node["Drivers"]["docker"]["Healthy"]
        ]

    def _is_on_victim(self, job):
        allocs = self.api.get(f"/v1/job/{job}/allocations")
        running = [
            a for a in allocs if (a["DesiredStatus"], a["ClientStatus"]) == ("run", "running")
        ]
        for alloc in running:
            if alloc["NodeName"] != self.victim.name:
                self.api.put(f"/v1/allocation/{alloc['ID']}/stop")
        return [alloc["NodeName"] for alloc in running] == [self.victim.name]

    def _complaints(self):
        healths = {job: self.health(job) for job in JOBS}
        unhealthy = [
            f"{job}: {health}" for job, health in healths.items() if health["State"] != "healthy"
        ]
        return unhealthy + [
            alert["Cause"]
            for alert in self.alerts()
            if alert["Severity"] == "critical" or alert["Kind"] == "dependency-failed"
        ]
