"""The drill's cluster: three servers and two clients that run a web service, and the measurement of one runbook."""

import collections
import contextlib
import dataclasses
import re
import ssl
import time

from nomadpy.demo.client import ApiClient
from tests.support.docs.doc_steps import Step
from tests.support.drill.drill_load import PROXY_PORT, Load, fetch_page
from tests.support.drill.drill_manual import Section, printed_join_command, type_in
from tests.support.real_cluster import SECOND, group, job, shell
from tests.support.waiting import wait

CLIENT_SETTINGS = 'plugin "raw_exec" {\n  config {\n    enabled = true\n  }\n}'
LOG_IN = Step("repair.md", ". /etc/nomadpy/admin.env")
_SERVE = "echo hello >index.html; exec /opt/nomadpy/bin/python -m http.server $NOMAD_PORT_http 2>/dev/null"
_SERVICE = {
    "Name": "web",
    "Provider": "nomad",
    "PortLabel": "http",
    "Checks": [{"Type": "http", "Path": "/", "Interval": 2 * SECOND, "Timeout": 10 * SECOND}],
    "Proxy": {"Port": PROXY_PORT, "Publish": True},
}
_WEB = job(
    "web",
    group(
        shell(_SERVE),
        count=2,
        Networks=[{"DynamicPorts": [{"Label": "http"}]}],
        Services=[_SERVICE],
        ShutdownDelay=2 * SECOND,
    ),
)


@dataclasses.dataclass
class Result:
    """One row of the drill's table."""

    runbook: str
    seconds: int
    http_sent: int
    http_failed: int
    writes_sent: int
    writes_failed: int
    slowest_write_s: float
    writes_lost: int
    pids_kept: int


class Cluster:
    """console: the server on which the operator is logged in. release: what new hosts install.

    server_files: the operator's own files in /etc/nomadpy, by name, which every new server gets before it joins.
    """

    def __init__(self, lab, release, record):
        self._lab, self.release, self.record = lab, release, record
        self._hosts_added = collections.Counter()
        self._runbooks = 0
        self.servers, self.clients = [], []
        self.server_files = {}
        self.is_reusable = True
        init, log_in, server_token, client_token, *checks = Section(
            "reference/installation", "Create the cluster"
        ).steps
        first = self.new_host("server")
        type_in(first, dataclasses.replace(init, command=f"{init.command} -server"), log_in)
        self.adopt(first)
        for role, step in (("server", server_token), ("client", client_token)):
            printed = type_in(first, step)
            for _ in range(2):
                self.join(role, printed)
        type_in(first, *checks)
        self.api().put("/v1/jobs", {"Job": _WEB})
        self.wait_healthy()

    def new_host(self, role):
        self._hosts_added[role] += 1
        host = self.release.add_host(self._lab, f"{role}-{self._hosts_added[role]}")
        if role == "client":
            host.write("/etc/nomadpy/own.hcl", CLIENT_SETTINGS)
        else:
            self.copy_server_files(host)
        return host

    def copy_server_files(self, host):
        for name, text in self.server_files.items():
            host.write(f"/etc/nomadpy/{name}", text)
            host.run(f"chmod 600 /etc/nomadpy/{name}")

    def adopt(self, first):
        """Start over with a host that ran `cluster init` as the only server."""
        self.servers, self.console = [first], first
        self.token = re.search(
            r"NOMAD_TOKEN=(\S+)", first.path("/etc/nomadpy/admin.env").read_text()
        )[1]
        self.trust_console_ca()

    def trust_console_ca(self):
        self._tls = ssl.create_default_context(
            cafile=self.console.path("/etc/nomadpy/nomad-agent-ca.pem")
        )

    def join(self, role, printed):
        """Run the printed `cluster join` command on a new host."""
        host = self.new_host(role)
        type_in(host, printed_join_command(printed))
        if role == "server":
            self.servers.append(host)
        else:
            wait(lambda: _serves(host) or not self._runbooks, f"the proxy of {host.name}")
            self.clients.append(host)
        return host

    def log_in(self, server):
        """Move the operator to another server, with a copy of admin.env that points to it."""
        server.write(
            "/etc/nomadpy/admin.env",
            f"export NOMAD_ADDR=https://{server.address}:4646\n"
            "export NOMAD_CACERT=/etc/nomadpy/nomad-agent-ca.pem\n"
            f"export NOMAD_TOKEN={self.token}",
        )
        type_in(server, LOG_IN)
        self.console = server

    def lose(self, *servers):
        for server in servers:
            server.power_off()
            self.servers.remove(server)
        if self.servers and self.console in servers:
            self.log_in(self.servers[0])

    def api(self, host=None):
        return ApiClient(f"{(host or self.console).address}:4646", self._tls, token=self.token)

    def leader(self):
        def find():
            address = self.api().get("/v1/status/leader")
            return next(
                (server for server in self.servers if address == f"{server.address}:4647"), None
            )

        return wait(find, "a leader")

    def followers(self):
        leader = self.leader()
        return [server for server in self.servers if server is not leader]

    def ready_node(self, client):
        nodes = self.api().get("/v1/nodes")
        return next((n for n in nodes if (n["Name"], n["Status"]) == (client.name, "ready")), None)

    def task_pids(self):
        return {pid for client in self.clients for pid in client.pids("http.server")}

    def wait_for_voters(self):
        """Return once exactly `servers` are in the Raft configuration, as healthy voters."""
        expected = sorted((f"{server.address}:4647", True, True) for server in self.servers)

        def are_voters():
            servers = self.api().get("/v1/operator/autopilot/health")["Servers"]
            return sorted((s["Address"], s["Voter"], s["Healthy"]) for s in servers) == expected

        wait(are_voters, f"the voters {expected}")

    def wait_healthy(self):
        self.wait_for_voters()
        for client in self.clients:
            wait(lambda c=client: self._is_connected(c), f"{client.name} to be connected")
            wait(lambda c=client: _serves(c), f"the proxy of {client.name}")
        wait(self._has_two_instances, "two healthy instances of the service")

    def _is_connected(self, client):
        node = self.ready_node(client)
        return node and self.api().get("/v1/client/stats", node_id=node["ID"])

    def _instances(self):
        return self.api().get("/v1/service/web")

    def _has_two_instances(self):
        addresses = {client.address for client in self.clients}
        instances = self._instances()
        return len(instances) == len(self.task_pids()) == 2 and all(
            instance["Address"] in addresses and self._passes(instance["AllocID"])
            for instance in instances
        )

    def _passes(self, alloc_id):
        checks = self.api().get(f"/v1/client/allocation/{alloc_id}/checks") or {}
        return [check["Status"] for check in checks.values()] == ["success"]

    def spread(self):
        """Run one instance on each client, so that every runbook starts from the same state."""
        first, second = self._instances()
        if first["NodeID"] == second["NodeID"]:
            self.api().put(f"/v1/allocation/{first['AllocID']}/stop")
            wait(lambda: all(c.pids("http.server") for c in self.clients), "an instance per client")
            self.wait_healthy()

    @contextlib.contextmanager
    def runbook(self, name, *, writes_may_fail=False, http_may_fail=False, replaced_tasks=0):
        """Run the body under load until the cluster is healthy again, record the counts, and check them.

        The body can set `self.rolled_back` to the period whose writes the manual says are lost.
        """
        self.spread()
        self._runbooks += 1
        self.rolled_back = (0, 0)
        pids, started = self.task_pids(), time.time()
        with contextlib.closing(Load(self, f"drill/{self._runbooks}")) as load:
            load.wait_until_steady()
            yield load
            self.wait_healthy()
            load.wait_until_steady()
        http, writes, lost = load.http.requests, load.writes.requests, load.lost_writes()
        http_errors, write_errors = ([r.error for r in sent if r.error] for sent in (http, writes))
        result = Result(
            runbook=name,
            seconds=round(time.time() - started),
            http_sent=len(http),
            http_failed=len(http_errors),
            writes_sent=len(writes),
            writes_failed=len(write_errors),
            slowest_write_s=round(max(write.ended - write.started for write in writes), 1),
            writes_lost=len(lost),
            pids_kept=len(pids & self.task_pids()),
        )
        self.record(result)
        print(result, *http_errors[:20], *write_errors[:20], sep="\n", flush=True)
        since, until = self.rolled_back
        unexpected = [write for write in lost if write.ended < since or write.started > until]
        assert not unexpected, f"acknowledged writes were lost: {unexpected}"
        assert http_may_fail or not http_errors, http_errors
        assert writes_may_fail or not write_errors, write_errors
        assert result.pids_kept == 2 - replaced_tasks, result


def _serves(client):
    try:
        fetch_page(client)
    except OSError:
        return False
    return True
