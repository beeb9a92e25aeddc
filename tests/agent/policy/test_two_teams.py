"""On a default cluster, real connections match a model of network policy and, from outside, the list of open ports."""

import contextlib
import functools
import hashlib
import http.server
import itertools
import json
import os
import re
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import psutil
import pytest

from nomadpy.agent.proxy.namespace_sockets import socket_in
from nomadpy.api_client.client import Client, Settings
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.roles import ensure_policy
from nomadpy.api_client.routes.grants import grant_path
from nomadpy.api_client.routes.task_exec import stream
from nomadpy.models.allocations.attach import COPY_IN, COPY_OUT
from nomadpy.runtime import libc
from tests.support import two_teams
from tests.support.compose_site import App, Site, service
from tests.support.docker_daemon import IMAGE, PrivateDocker, import_image
from tests.support.lan_hosts import lan
from tests.support.podman_service import private_podman
from tests.support.real_cluster import SECOND, contained, group, job, on_node, shell
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

SEEDS = os.environ.get("NOMADPY_TEAM_SEEDS", "1,2").split(",")
CIDR = "10.203.0.0/16"
LAN_HOST = "10.88.0.1"
MARKER = f"team-test-{os.getpid()}-"
SETTLE_S = 40
ECHO = (
    "import socket\ns = socket.socket(2, 2)\ns.bind(('', 8080))\nwhile 1: s.sendto(*s.recvfrom(9))"
)


@contextlib.contextmanager
def entered(host):
    with open("/proc/thread-self/ns/net") as home, host.namespace.open() as target:
        libc.setns(target.fileno(), libc.CLONE_NEWNET)
        try:
            yield
        finally:
            libc.setns(home.fileno(), libc.CLONE_NEWNET)


@pytest.fixture(scope="module")
def cluster():
    with lan() as add_host, contextlib.ExitStack() as stack:
        first, second = add_host("h1", 11), add_host("h2", 12)
        third, outsider = add_host("h3", 13), add_host("outsider", 50)
        third.configure("client {\n cluster_network { enabled = false }\n}\n", "network.hcl")
        first.configure("client { cpu_total_compute = 20000 }\n", "capacity.hcl")
        for host in (first, second, third, outsider):
            host.ip(f"address add {ipv6_of(host)}/64 dev eth0 nodad")
        docker = PrivateDocker()
        stack.callback(docker.remove)
        with entered(first):
            docker.start()
            podman = stack.enter_context(private_podman())
        import_image(docker.socket)
        absent = f"unix://{docker.root}/absent.sock"
        for host, sockets in (
            (first, (docker.endpoint, podman.endpoint)),
            (second, (absent,) * 2),
            (third, (absent,) * 2),
        ):
            host.configure(
                f'plugin "docker" {{\n config {{ endpoint = "{sockets[0]}" }}\n}}\n'
                f'plugin "podman" {{\n config {{ socket_path = "{sockets[1]}" }}\n}}\n'
            )
        first.init("-raw-exec")
        stack.callback(first.stop)
        api = first.api()
        settings = {"AllowUnencrypted": True, "CIDR": CIDR}
        api.put("/v1/network/configuration", api.get("/v1/network/configuration") | settings)
        second.join(first, "-node", "h2", "-raw-exec")
        third.join(first, "-node", "h3", "-raw-exec")
        wait(
            lambda: sum(bool(n["Backend"]) for n in api.get("/v1/network/status")["Nodes"]) == 2,
            "both nodes to join",
        )
        api.put("/v1/namespace/a", {"Name": "a"})
        api.put(
            "/v1/namespace/b", {"Name": "b", "Capabilities": {"DisabledNetworkModes": ["host"]}}
        )
        yield SimpleNamespace(
            api=api,
            site=Site(first, docker, docker),
            hosts=(first, second, third),
            outsider=outsider,
        )
        for stub in api.get("/v1/jobs", namespace="*"):
            api.delete(f"/v1/job/{stub['ID']}", namespace=stub["Namespace"])
        wait(lambda: not live_jobs(api), "all jobs to stop")


def ipv6_of(host):
    return f"fd88::{host.address.rpartition('.')[2]}"


def live_jobs(api):
    allocs = api.get("/v1/allocations", namespace="*")
    return {stub["JobID"] for stub in allocs if stub["ClientStatus"] in ("pending", "running")}


def allocation(cluster, team, name, *statuses):
    def poll():
        stubs = cluster.api.get(f"/v1/job/{name}/allocations", namespace=team)
        return next((stub for stub in stubs if stub["ClientStatus"] in (*statuses, "failed")), None)

    stub = wait(poll, f"{name} to be {statuses}")
    assert stub["ClientStatus"] in statuses, events(stub)
    return cluster.api.get(f"/v1/allocation/{stub['ID']}", namespace=team)


def events(alloc):
    return str([event["DisplayMessage"] for event in alloc["TaskStates"]["main"]["Events"]])


def network_of(name):
    """The namespace that the task's process is really in, whatever its job says."""
    for process in psutil.process_iter(["cmdline"]):
        if MARKER + name in (process.info["cmdline"] or ()):
            return f"/proc/{process.pid}/ns/net"
    return None


def gateway_of(alloc):
    return alloc["NetworkStatus"]["Address"].rpartition(".")[0] + ".1"


def serves(network, address, port, name):
    with socket_in(network, socket.AF_INET, socket.SOCK_STREAM) as sock:
        sock.settimeout(2)
        try:
            sock.connect((address, port))
            sock.sendall(f"GET / HTTP/1.0\r\nHost: {name}.test\r\n\r\n".encode())
            with sock.makefile("rb") as response:
                return response.read().endswith(f"\r\n\r\n{name}\n".encode())
        except OSError:
            return False


def paths(caller, target, allocs, apps):
    """Yield each way to dial the target."""
    alloc = allocs[target.name]
    if not target.on_host:
        yield "direct", alloc["NetworkStatus"]["Address"], 9000 + target.number
    for port in alloc["AllocatedResources"]["Shared"]["Ports"] or ():
        yield "node_port", port["HostIP"], port["Value"]
    bridged = caller.mode == "bridge" and not caller.on_host
    proxy = gateway_of(allocs[caller.name]) if bridged else "127.0.0.1"
    if target in two_teams.upstreams_of(caller, apps):
        yield "upstream", "127.0.0.1", target.proxy_port
    elif target.exposure in ("proxy", "published"):
        yield target.exposure, proxy, target.proxy_port
    elif target.exposure == "ingress":
        yield "ingress", proxy, 80
    elif target.exposure == "host_name" and bridged and caller.team == target.team:
        yield "host_name", proxy, 443


@pytest.fixture(params=SEEDS)
def seed(request):
    return int(request.param)


@pytest.fixture
def apps(cluster, seed):
    generated = two_teams.generate(seed)
    accepted = list(filter(two_teams.is_accepted, generated))
    for app in generated:
        body = {"Job": two_teams.job_of(app, accepted, MARKER)}
        if app in accepted:
            cluster.api.put("/v1/jobs", body)
        else:
            with pytest.raises(Exception, match="which bypasses"):
                cluster.api.put("/v1/jobs", body)
    yield accepted
    for app in accepted:
        cluster.api.delete(f"/v1/job/{app.name}", namespace=app.team)
    wait(lambda: not live_jobs(cluster.api) & {app.name for app in accepted}, "the jobs to stop")


def test_connections_match_the_model(cluster, apps):
    allocs = {app.name: allocation(cluster, app.team, app.name, "running") for app in apps}
    networks = {name: wait(functools.partial(network_of, name), name) for name in allocs}
    cases = [
        (caller, target, *path)
        for caller in apps
        for target in apps
        if target.exposure and caller != target
        for path in paths(caller, target, allocs, apps)
    ]
    allowed = [case for case in cases if two_teams.may_reach(*case[:3])]
    blocked = [case for case in cases if case not in allowed]
    print(f"{len(apps)} jobs, {len(allowed)} allowed and {len(blocked)} blocked paths")

    def connected(cases):
        with ThreadPoolExecutor(16) as pool:
            results = pool.map(lambda c: serves(networks[c[0].name], *c[3:], c[1].name), cases)
            return [case for case, result in zip(cases, results, strict=True) if result]

    # Once the allowed paths work, a blocked one cannot pass merely because its target is still starting.
    deadline = time.monotonic() + SETTLE_S
    while allowed and time.monotonic() < deadline:
        working = connected(allowed)
        allowed = [case for case in allowed if case not in working]
    violations = [f"blocked: {case}" for case in allowed] + [
        f"open: {c}" for c in connected(blocked)
    ]
    assert not violations, "\n".join(violations)


def team_api(cluster, team, level="write"):
    name = f"{team}-{level}"
    rules = f'namespace "{team}" {{ policy = "{level}" }}'
    cluster.api.put(f"/v1/acl/policy/{name}", {"Name": name, "Rules": rules})
    token = cluster.api.put("/v1/acl/token", {"Type": "client", "Policies": [name]})
    return cluster.hosts[0].api(token["SecretID"])


@pytest.mark.parametrize("driver", two_teams.DRIVERS)
def test_a_teams_faults_touch_only_its_own_allocations(cluster, driver):
    """Both teams have a job with the same ID on one node. Only containers have their own network in host mode."""
    is_container = driver in two_teams.CONTAINERS
    modes = {"bridge": ("bridge", ""), "host": ("host", "host" * is_container)}
    if driver == "docker":
        modes["engine"] = ("host", "")
    targets = {}
    for number, (team, kind) in enumerate([("b", "bridge"), *(("a", kind) for kind in modes)]):
        mode, task_mode = modes[kind]
        app = two_teams.App(
            name=f"fault-{driver}-{kind}",
            number=200 + number,
            team=team,
            node="h1",
            driver=driver,
            mode=mode,
            task_mode=task_mode,
            port_style="dynamic",
        )
        cluster.api.put("/v1/jobs", {"Job": two_teams.job_of(app, [], MARKER)})
        (port,) = allocation(cluster, team, app.name, "running")["AllocatedResources"]["Shared"][
            "Ports"
        ]
        targets[team, app.name] = port["HostIP"], port["Value"], app.name

    def failing():
        network = str(cluster.hosts[0].namespace)
        return {key for key, target in targets.items() if not serves(network, *target)}

    own, other, reader = (
        team_api(cluster, "a"),
        team_api(cluster, "b"),
        team_api(cluster, "a", "read"),
    )
    for kind, name in itertools.product(("reset", "freeze"), (n for t, n in targets if t == "a")):
        wait(lambda: not failing(), "every job to respond")
        spec = {"Fault": kind, "Job": name, "Duration": 120 * SECOND}
        for api in (other, reader):
            with pytest.raises(Exception, match="Permission denied"):
                api.put("/v1/faults?namespace=a", spec)
        if kind == "reset" and name.endswith("host"):
            with pytest.raises(Exception, match="shares the network of its host"):
                own.put("/v1/faults?namespace=a", spec)
            continue
        path = f"/v1/fault/{own.put('/v1/faults?namespace=a', spec)['ID']}"
        assert failing() == {("a", name)}
        assert other.get("/v1/faults", namespace="*") == []
        for namespace, message in (("a", "Permission denied"), ("b", "not found")):
            with pytest.raises(Exception, match=message):
                other.delete(path, namespace=namespace)
        alloc = allocation(cluster, "a", name, "running")
        own.put(f"/v1/client/allocation/{alloc['ID']}/restart?namespace=a", {})
        wait(functools.partial(has_restarted, cluster, alloc), "the restart")
        count = own.get(path, namespace="a")["Effect"]["Count"] if kind == "reset" else 1
        wait(
            lambda path=path, count=count: (
                failing() and own.get(path, namespace="a")["Effect"]["Count"] > count
            ),
            "the fault to outlast the restart",
        )
        assert own.delete(path, namespace="a")["Errors"] == []
    wait(lambda: not failing(), "every job to respond")
    for team, name in targets:
        cluster.api.delete(f"/v1/job/{name}", namespace=team)
    wait(lambda: not live_jobs(cluster.api) & {name for _, name in targets}, "the jobs to stop")


def test_a_grant_reaches_only_its_own_stack(cluster, seed, tmp_path):
    (tmp_path / "page").write_text("host")
    uses = {
        f"path={tmp_path}:ro": (
            {"volumes": [f"{tmp_path}:/x:ro"]},
            "cat /x/page && ! echo > /x/page",
        ),
        f"path={cluster.site.node_docker.socket}": (
            {"volumes": [f"{cluster.site.node_docker.socket}:/x"]},
            "[ -S /x ]",
        ),
        "cap=net_admin": ({"cap_add": ["NET_ADMIN"]}, "busybox ip link set lo mtu 2000"),
    }
    grants, requests = two_teams.generate_grants(seed, list(uses))
    teams = {team: team_api(cluster, team) for team in "ab"}
    for team, stack, access in grants:
        path = f"{grant_path(stack, access)}?namespace={team}"
        with pytest.raises(Exception, match="Permission denied"):
            teams[team].put(path, {})
        cluster.api.put(path, {})
    for team, api in teams.items():
        listed = {
            (g["Namespace"], g["Stack"], g["Access"]) for g in api.get("/v1/grants", namespace="*")
        }
        assert listed == {grant for grant in grants if grant[0] == team}
    names = {request: f"grant-{seed}-{number}" for number, request in enumerate(requests)}
    for (team, stack, access), name in names.items():
        options, script = uses[access]
        task = contained(IMAGE, f"{script} && exec sleep 600")
        task["Config"] |= options | {"init": True}
        submit(
            SimpleNamespace(api=teams[team]), name, task, team=team, meta={"nomadpy_stack": stack}
        )
    for request, name in names.items():
        alloc = allocation(cluster, request[0], name, "running" if request in grants else "failed")
        assert ("Task started" in events(alloc)) == (request in grants)
    for team, stack, access in grants:
        name = names[team, stack, access]
        allocation(cluster, team, name, "running")
        with pytest.raises(Exception, match="Permission denied"):
            teams[team].delete(grant_path(stack, access), namespace=team)
        cluster.api.delete(grant_path(stack, access), namespace=team)
        assert "was revoked" in events(allocation(cluster, team, name, "failed"))


def test_a_stacks_schedule_runs_with_only_its_own_teams_secrets_and_grants(cluster, tmp_path):
    """Both teams deploy a stack with the same name, and only one has a grant."""
    app, teams = App(cluster.site, tmp_path / "nightly"), {t: team_api(cluster, t) for t in "ab"}
    dump = {
        "image": IMAGE,
        "command": "cat /run/secrets/key",
        "secrets": ["key"],
        "x-nomadpy-schedule": "0 3 29 2 *",
    }
    app.cli("stack", "grant", "-namespace=a", "nightly", "cap=net_admin")
    for team, caps, status in (("a", ["NET_ADMIN"], 0), ("b", ["NET_ADMIN"], 1), ("b", [], 0)):
        app.write("key", f"key of {team}")
        app.define({"dump": dump | {"cap_add": caps}}, secrets={"key": {"file": "key"}})
        app.cli("up", f"-namespace={team}", status=status)
    for team, other in ("ab", "ba"):
        force = f"/v1/job/nightly-dump/periodic/force?namespace={team}"
        for api in (teams[other], team_api(cluster, team, "read")):
            with pytest.raises(Exception, match="Permission denied"):
                api.put(force, {})
        teams[team].put(force, {})
        (run,) = teams[team].get("/v1/jobs", namespace="*", prefix="nightly-dump/")
        alloc = allocation(cluster, team, run["ID"], "complete")
        assert f"key of {team}" in app.cli("alloc", "logs", f"-namespace={team}", alloc["ID"])


def client_of(cluster, namespace, token):
    address, ca_file = map(cluster.site.environment.get, ("NOMAD_ADDR", "NOMAD_CACERT"))
    return contextlib.closing(Client(Settings(address, "", namespace, token, ca_file)))


def deployer_api(cluster, team):
    with client_of(cluster, team, cluster.api.token) as client:
        token = {"Type": "client", "Policies": [ensure_policy(client, "deployer", team)]}
    return cluster.hosts[0].api(cluster.api.put("/v1/acl/token", token)["SecretID"])


def test_cp_reaches_only_a_teams_own_containers(cluster, tmp_path):
    """Both teams have a stack with the same name, in which a link points at a host path."""
    app, teams = App(cluster.site, tmp_path / "files"), {t: team_api(cluster, t) for t in "ab"}
    app.write("host/key", "host")
    app.define({"web": service()})

    def cli(team, *words, status=0):
        return app.cli(*words, NOMAD_NAMESPACE=team, NOMAD_TOKEN=teams[team].token, status=status)

    for team in teams:
        app.cli("up", f"-namespace={team}")
        app.write("key", team)
        cli(team, "cp", "key", "web:/key")
    for team, other in ("ab", "ba"):
        alloc_id = allocation(cluster, team, "files-web", "running")["ID"]
        for token in (teams[other].token, team_api(cluster, team, "read").token):
            # The CLI would stop at its first lookup, so request the session directly.
            for verb in (COPY_IN, COPY_OUT):
                with (
                    client_of(cluster, other, token) as client,
                    pytest.raises(CliError, match=r"Permission denied|not found|Unknown alloc"),
                ):
                    list(stream(client, alloc_id, "web", [verb, "/key", "key"]))
        cli(team, "cp", "web:/key", "out")
        assert (app.directory / "out").read_text() == team
    for link in ("/link", "/local/link"):
        cli("a", "exec", "web", "busybox", "ln", "-s", str(app.directory / "host"), link)
        assert "no such file" in cli("a", "cp", f"web:{link}/key", "out", status=1)
        assert "no such file" in cli("a", "cp", "key", f"web:{link}/key", status=1)
    assert (app.directory / "host/key").read_text() == "host"
    for team in teams:
        cli(team, "down")


def test_a_pasted_file_reaches_neither_the_server_nor_another_team(cluster, tmp_path):
    own, path = deployer_api(cluster, "a"), "/ui/api/stack-compose/pasted?namespace="
    (env := tmp_path / "private.env").write_text("KEY=hunter1")
    (other := tmp_path / "other.yaml").write_text(json.dumps({"services": {"db": service()}}))
    cluster.api.put("/ui/api/stack-variables/pasted?namespace=b", {"Variables": {"KEY": "hunter2"}})
    # With this tag, no lookup leaves the test's host.
    image = "127.0.0.1:1/pasted"
    App(cluster.site, tmp_path / "pasted").run("docker", "tag", IMAGE, image)

    def form(fields, **sections):
        compose = {"services": {"web": service(image=image) | fields}, **sections}
        return {"Compose": json.dumps(compose), "Env": f"NOMAD_NAMESPACE=b\nCOMPOSE_FILE={other}"}

    for file in (str(env), f"..{env}"):
        for body in (
            form({"env_file": file}),
            form({"secrets": ["a"]}, secrets={"a": {"file": file}}),
            form({"configs": ["a"]}, configs={"a": {"file": file}}),
            form({"extends": {"file": file, "service": "db"}}),
            form({}, include=[file]),
        ):
            with pytest.raises(Exception, match="has no copy"):
                own.put(f"{path}a", body)
    for api, namespace, body, error in (
        (own, "a", form({"build": str(tmp_path)}), "needs a build"),
        (own, "a", form({"volumes": [f"{env}:/a:ro"]}), "stack grant"),
        (own, "a", {"Compose": "#" * 2**20}, "1 MiB"),
        (own, "b", form({}), "Permission denied"),
        (own, "*", form({}), "Permission denied|single namespace"),
        (team_api(cluster, "a", "read"), "a", form({}), "Permission denied"),
    ):
        with pytest.raises(Exception, match=error):
            api.put(path + namespace, body)
    script = 'echo "<$KEY$PATH$HOME$NOMAD_ADDR$$(cat /dir/*)>"; sleep 600'
    own.put(
        f"{path}a",
        form({"command": ["sh", "-c", script], "volumes": [f"..{tmp_path}:/dir:ro"]}, name="other"),
    )
    alloc = allocation(cluster, "a", "pasted-web", "running")
    logs = "alloc", "logs", "-namespace=a", alloc["ID"]
    assert wait(lambda: cluster.hosts[0].cli(*logs), "its output").strip() == "<>"
    jobs = cluster.api.get("/v1/jobs", namespace="*", prefix="pasted")
    assert [(stub["Namespace"], stub["ID"]) for stub in jobs] == [("a", "pasted-web")]
    assert image in own.get(f"{path}a")["Compose"]
    for api in (deployer_api(cluster, "b"), team_api(cluster, "a", "read")):
        with pytest.raises(Exception, match=r"Permission denied|cannot read"):
            api.get(f"{path}a")
    own.delete("/v1/job/pasted-web", namespace="a")


def has_restarted(cluster, alloc):
    task = cluster.api.get(f"/v1/allocation/{alloc['ID']}", namespace=alloc["Namespace"])[
        "TaskStates"
    ]["main"]
    return (
        task["State"] == "running" and task["StartedAt"] != alloc["TaskStates"]["main"]["StartedAt"]
    )


def answering(cluster, caller, host):
    """Return the TCP ports, of all that a host's kernel listens on or maps, that accept a connection at any of its addresses."""
    with entered(host):
        sockets, rules, links = (
            subprocess.check_output(command.split(), text=True)
            for command in ("ss -Htln", "iptables-save -t nat", "ip -o address show scope global")
        )
    ports = set(map(int, re.findall(r":(\d+) ", sockets) + re.findall(r"--dport (\d+)", rules)))
    addresses = {host.address, ipv6_of(host)}
    if caller is cluster.outsider:
        caller.ip(f"route replace default via {host.address}")
        addresses.update(re.findall(r"inet ([\d.]+)", links))

    def accepts(target):
        family = socket.AF_INET6 if ":" in target[0] else socket.AF_INET
        with socket_in(str(caller.namespace), family, socket.SOCK_STREAM) as sock:
            sock.settimeout(2)
            return not sock.connect_ex(target)

    targets = [(address, port) for address in addresses for port in ports]
    with ThreadPoolExecutor(128) as pool:
        results = zip(targets, pool.map(accepts, targets), strict=True)
        return {(host.name, port) for (_, port), result in results if result}


def open_ports(cluster):
    """Return the ports that the outsider reaches, once they are exactly those that the command lists."""
    deadline = time.monotonic() + SETTLE_S
    while True:
        rows = json.loads(cluster.hosts[0].cli("network", "exposure", "-json"))["Ports"]
        listed = {(row["Node"], row["Port"]) for row in rows if "tcp" in row["Protocol"]}
        reached = set().union(*(answering(cluster, cluster.outsider, h) for h in cluster.hosts))
        if listed == reached or time.monotonic() > deadline:
            print(cluster.hosts[0].cli("network", "exposure"))
            assert listed == reached
            assert not [row for row in rows if row["Warning"] or "host process" in row["Reason"]]
            return reached


def dynamic_ports(allocs):
    return {
        (alloc["NodeName"], port["Value"])
        for alloc in allocs
        for port in alloc["AllocatedResources"]["Shared"]["Ports"] or ()
        if port["Value"] >= 20000
    }


@pytest.fixture
def imported(cluster, apps, seed, tmp_path):
    """The allocations of every format, imported without the cluster network and then with it."""
    for app in apps:
        allocation(cluster, app.team, app.name, "running")
    for verb, port in (("disable", 8100), ("enable", 8200)):
        cluster.hosts[0].cli("network", verb)
        project = App(cluster.site, tmp_path / f"{verb}{seed}")
        for kind, content in two_teams.imported_files(project.name, port).items():
            project.write(f"{kind}.yaml", json.dumps(content))
            flags = ("-apply", "-detach", f"-name={project.name}-{kind}")
            project.cli(
                *(["up"] if kind == "compose" else ["import", *flags, kind, f"{kind}.yaml"])
            )
        names = [stub["ID"] for stub in cluster.api.get("/v1/jobs") if not stub["Stop"]]
        allocs = [allocation(cluster, "default", name, "running") for name in names]
    yield allocs
    for name in names:
        cluster.api.delete(f"/v1/job/{name}")


@pytest.fixture
def guarded(cluster, seed):
    generated = two_teams.generate_guarded(seed)
    for app in generated:
        cluster.api.put("/v1/jobs", {"Job": two_teams.job_of(app, [], MARKER)})
    yield generated
    cluster.hosts[0].cli("cluster", "unset", "network")
    for app in generated:
        cluster.api.delete(f"/v1/job/{app.name}", namespace=app.team)


def test_an_outside_host_reaches_exactly_the_listed_ports(cluster, apps, imported, guarded):
    first, second, third = cluster.hosts
    private, ordinary = dynamic_ports(imported), set()
    for app in (*apps, *guarded):
        ports = dynamic_ports([allocation(cluster, app.team, app.name, "running")])
        (private if app.exposure == "guarded" else ordinary).update(ports)
    wait(
        lambda: private <= answering(cluster, second, first) | answering(cluster, second, third),
        "another node to reach the private ports",
    )
    reached = open_ports(cluster)
    assert not reached & (private | {("h1", 8102), ("h1", 8202)})
    assert reached >= ordinary | {("h2", port) for port in (8100, 8101, 8200, 8201)}

    first.cli("cluster", "set", "network.dynamic_ports_allow=none")
    assert open_ports(cluster) == reached - ordinary
    for host in cluster.hosts:
        for app in guarded:
            wait(functools.partial(serves, "", host.address, 80, app.name), f"{app.name}'s route")
    first.cli("cluster", "set", f"network.dynamic_ports_allow={cluster.outsider.address}")
    assert open_ports(cluster) == reached


def submit(cluster, name, task, *, team="a", node="h1", policy=None, meta=None, **fields):
    group_fields = {
        "Networks": [{"Mode": "bridge"}],
        "RestartPolicy": {"Attempts": 0, "Mode": "fail"},
        "ReschedulePolicy": {"Attempts": 0, "Unlimited": False},
    }
    spec = job(
        name, group(task, **group_fields | fields), kind="batch", Constraints=[on_node(node)]
    )
    cluster.api.put(
        "/v1/jobs", {"Job": spec | {"Namespace": team, "NetworkPolicy": policy, "Meta": meta}}
    )


@pytest.fixture(scope="module")
def private(cluster):
    """The address of an isolated job on h1 that serves a page, a Git repository and UDP echoes."""
    script = (
        "cd $NOMAD_TASK_DIR; echo private > index.html; git init -q; git add .; "
        "git -c user.name=t -c user.email=t@example.org commit -qm t; git update-server-info; "
        f'{sys.executable} -S -c "{ECHO}" & exec busybox httpd -f -p 8080'
    )
    port = {"Label": "http", "Value": 18080, "To": 8080}
    submit(
        cluster,
        "private",
        shell(script),
        team="b",
        policy={"Isolate": True, "AllowFrom": ["a/friend", "a/udp-friend", "a/relay-friend"]},
        Networks=[{"Mode": "bridge", "ReservedPorts": [port]}],
        Services=[
            {"Name": "echo", "PortLabel": "http", "Proxy": {"Port": 7900, "Protocol": "udp"}}
        ],
    )
    wait(lambda: serves("", "10.88.0.11", 18080, "private"), "the port to be open to the LAN")
    return allocation(cluster, "b", "private", "running")["NetworkStatus"]["Address"]


class Redirect(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(302)
        self.send_header("Location", f"http://10.88.0.11:18080{self.path}")
        self.end_headers()


def test_artifacts_reach_only_what_their_task_can(cluster, private):
    mapped = "http://10.88.0.11:18080"
    checksum = hashlib.sha256(b"private\n").hexdigest()
    sources = {
        "direct": f"http://{private}:8080/index.html",
        "mapped": f"{mapped}/index.html",
        "cached": f"{mapped}/index.html?checksum=sha256:{checksum}",
        "redirect": f"http://{LAN_HOST}:8000/index.html",
        "git": f"git::{mapped}/.git",
        "s3": f"s3::{mapped}/.git/HEAD",
    }

    def downloads(*names):
        rows = [{"GetterSource": sources[name], "RelativeDest": f"local/{name}"} for name in names]
        return shell("true", Artifacts=rows)

    with http.server.ThreadingHTTPServer((LAN_HOST, 8000), Redirect) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            submit(cluster, "friend", downloads(*sources), node="h2")
            allocation(cluster, "a", "friend", "complete")
            for name in sources:
                submit(cluster, name, downloads(name), node="h2")
            submit(cluster, "offline", downloads("mapped"), Networks=[{"Mode": "none"}])
            for name in (*sources, "offline"):
                reason = {"git": "connect", "offline": "no network"}.get(name, "network policy")
                assert reason in events(allocation(cluster, "a", name, "failed"))
        finally:
            server.shutdown()


def test_an_isolated_job_cannot_be_named_as_an_image_registry(cluster, private):
    for number, registry in enumerate((f"{private}:8080", "10.88.0.11:18080", "localhost:18080")):
        submit(cluster, f"pull{number}", contained(f"{registry}/app:1", "true"))
        assert "policy blocks" in events(allocation(cluster, "a", f"pull{number}", "failed"))


@pytest.mark.usefixtures("private")
def test_a_group_without_a_network_cannot_check_the_hosts_ports(cluster):
    check = {"Type": "http", "Path": "/", "Interval": SECOND, "Timeout": SECOND}
    service = {"Name": "checker", "PortLabel": "18080", "Checks": [check]}
    submit(cluster, "checker", shell("sleep 600"), Networks=[{"Mode": "none"}], Services=[service])
    path = f"/v1/client/allocation/{allocation(cluster, 'a', 'checker', 'running')['ID']}/checks"
    [result] = wait(
        lambda: [
            c for c in cluster.api.get(path, namespace="a").values() if c["Status"] != "pending"
        ],
        "the check to run",
    )
    assert "does not belong to this allocation" in result["Output"]


@pytest.mark.usefixtures("private")
def test_udp_follows_the_same_rules(cluster):
    def echoes(name):
        alloc = allocation(cluster, "a", name, "running")
        network, replies = f"/run/nomadpy/network/{alloc['ID']}/netns", 0
        for address in (("10.88.0.11", 18080), (gateway_of(alloc), 7900)):
            sock = socket_in(network, socket.AF_INET, socket.SOCK_DGRAM)
            with sock, contextlib.suppress(OSError):
                sock.settimeout(2)
                sock.sendto(b"x", address)
                replies += sock.recv(9) == b"x"
        return replies

    for name in ("udp-friend", "udp-stranger"):
        submit(cluster, name, shell("sleep 600"), node="h2")
    wait(lambda: echoes("udp-friend") == 2, "both paths to work")
    assert echoes("udp-stranger") == 0


@pytest.mark.usefixtures("private")
def test_a_service_address_cannot_publish_another_teams_port(cluster):
    for name, port in (("relay-stranger", 7901), ("relay-friend", 7902)):
        proxy = {"Port": port, "Publish": True}
        service = {"Name": name, "Address": "10.88.0.11", "PortLabel": "18080", "Proxy": proxy}
        submit(cluster, name, shell("sleep 600"), Services=[service])
        wait(functools.partial(cluster.api.get, f"/v1/service/{name}", namespace="a"), name)
    wait(lambda: serves("", "10.88.0.12", 7902, "private"), "the permitted relay")
    assert not serves("", "10.88.0.12", 7901, "private")


def test_what_a_stack_publishes_stays_open_to_other_teams(cluster, tmp_path):
    web = {
        "image": IMAGE,
        "init": True,
        "restart": "always",
        "command": ["sh", "-c", "echo shop > /index.html; httpd -p 81 -h /; httpd -f -p 80 -h /"],
        "ports": ["8090:80", {"target": 81, "published": 8091, "mode": "host"}],
        "labels": {
            "traefik.enable": "true",
            "traefik.http.routers.shop.rule": "Host(`shop.test`)",
            "traefik.http.services.shop.loadbalancer.server.port": "80",
        },
    }
    app = App(cluster.site, tmp_path / "shop")
    app.define({"web": web})
    app.cli("up")
    assert cluster.api.get("/v1/job/shop-web")["NetworkPolicy"]["Isolate"]
    submit(cluster, "customer", shell("sleep 600"), node="h2")
    alloc = allocation(cluster, "a", "customer", "running")
    for network in ("", f"/run/nomadpy/network/{alloc['ID']}/netns"):
        for port in (8090, 8091, 80):
            wait(functools.partial(serves, network, "10.88.0.11", port, "shop"), f"port {port}")
