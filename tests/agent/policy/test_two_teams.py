"""On a default cluster, one team cannot see or affect another's work.

Real connections match a model of network policy and, from outside, the list of open ports.
"""

import base64
import contextlib
import functools
import hashlib
import hmac
import http.server
import itertools
import json
import os
import re
import socket
import subprocess
import sys
import tarfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import psutil
import pytest
import requests

from nomadpy.agent.namespace_sockets import socket_in
from nomadpy.api_client.client import Client, Settings
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.roles import ensure_policy
from nomadpy.api_client.routes.grants import grant_path
from nomadpy.api_client.routes.run_tokens import create_run_token
from nomadpy.api_client.routes.task_exec import stream
from nomadpy.api_client.websocket import WebSocket
from nomadpy.demo.client import ApiError
from nomadpy.models.allocations.attach import COPY_IN, COPY_OUT
from nomadpy.models.jobs.preview import preview_name
from nomadpy.pki import join_token
from nomadpy.pki.requests import Names, signing_request
from tests.server.cluster.trust.test_joining import KEY
from tests.support import two_teams
from tests.support.compose_site import App, Site, service
from tests.support.docker_daemon import IMAGE, PrivateDocker, import_image
from tests.support.lan_hosts import lan
from tests.support.network_namespaces import entered
from tests.support.podman_service import private_podman
from tests.support.real_cluster import SECOND, contained, group, job, on_node, shell
from tests.support.run_jobs import digest_of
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
        with entered(first.namespace):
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
        modes = {"EnabledNetworkModes": ["bridge", "none", "host"]}
        api.put("/v1/namespace/a", {"Name": "a", "Capabilities": modes})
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
        for stub in stubs:
            if stub["ClientStatus"] in (*statuses, "failed"):
                return stub
        raise ApiError(cluster.api.get(f"/v1/job/{name}/health", namespace=team))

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
    bridged = caller.mode != "none" and not caller.on_host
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
        alloc_id = allocation(cluster, team, name, "running")["ID"]
        assert has_container(cluster, alloc_id)
        with pytest.raises(Exception, match="Permission denied"):
            teams[team].delete(grant_path(stack, access), namespace=team)
        cluster.api.delete(grant_path(stack, access), namespace=team)
        # The task stops, and then waits for a new grant.
        path = f"/v1/job/{name}/health?namespace={team}"
        wait(lambda path=path: cluster.api.get(path)["State"] == "blocked", "the task to wait")
        assert "was revoked" in events(
            cluster.api.get(f"/v1/allocation/{alloc_id}", namespace=team)
        )
        assert not has_container(cluster, alloc_id)
        cluster.api.delete(f"/v1/job/{name}", namespace=team)


def has_container(cluster, alloc_id):
    command = ["docker", "-H", cluster.site.node_docker.endpoint, "ps", "--format", "{{.Names}}"]
    return alloc_id in subprocess.check_output(command, text=True)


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
    with entered(host.namespace):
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
    by_default = open_ports(cluster)
    first.cli("cluster", "set", "network.dynamic_ports_allow=all")
    reached = open_ports(cluster)
    assert by_default == reached - ordinary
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


@pytest.fixture(scope="module")
def teams(cluster):
    """Each team's deployer, a token for its job `work`, and the workload identity of that job's caller."""
    task = shell('cat "$NOMAD_INPUT_DIR"/* > "$NOMAD_OUTPUT_DIR/copy"; eval "$NOMAD_META_script"')
    work_group = group(
        task,
        Networks=[{"Mode": "none"}],
        RestartPolicy={"Attempts": 0, "Mode": "fail"},
        ReschedulePolicy={"Attempts": 0, "Unlimited": False},
    )
    work = job(
        "work",
        work_group,
        kind="batch",
        ParameterizedJob={"MetaRequired": ["script"]},
        RunPolicy={"Callers": ["caller"], "Notify": "results"},
    )
    credentials = {}
    for team in "ab":
        deployer = deployer_api(cluster, team)
        deployer.put("/v1/jobs", {"Job": work | {"Namespace": team}})
        with client_of(cluster, team, cluster.api.token) as client:
            job_token = create_run_token(client, "work")["SecretID"]
        credentials[team] = {
            "deployer": deployer,
            "job token": cluster.hosts[0].api(job_token),
            "identity": identity_api(cluster, team, "caller"),
        }
    yield credentials
    for team, name in itertools.product("ab", ("work", "caller")):
        cluster.api.delete(f"/v1/job/{name}", namespace=team)


def identity_api(cluster, team, name):
    script = 'printf %s "$NOMAD_TOKEN" > $NOMAD_ALLOC_DIR/token; exec sleep 3600'
    submit(cluster, name, shell(script, Identity={"Env": True}), team=team)
    path = f"/v1/client/fs/cat/{allocation(cluster, team, name, 'running')['ID']}"
    token = wait(lambda: cluster.api.get(path, path="alloc/token", namespace=team), "its token")
    return cluster.hosts[0].api(token)


def statuses(apis, method, path, body=None, *, namespace, **query):
    """Return the distinct statuses that some credentials get for one request."""
    query["namespace"] = namespace
    return {api.send(method, path, body, query=query).status for api in apis}


def upload(cluster, api, team, script, content, key=None):
    """Start a run of `work` with one input file, and return the response."""
    with requests.Session() as session:
        session.trust_env = False
        return session.post(
            f"https://{api.address}/v1/job/work/runs?namespace={team}",
            headers={"X-Nomad-Token": api.token, "Idempotency-Key": key},
            data={"script": script},
            files={"input": ("input.txt", content)},
            verify=cluster.site.environment["NOMAD_CACERT"],
            timeout=60,
        )


def finished(api, run):
    def poll():
        latest = api.get(f"/v1/run/{run['ID']}", namespace=run["Namespace"], wait="5s")
        return latest["Finished"] and latest

    return wait(poll, "the run's result")


@pytest.mark.parametrize("kind", ["deployer", "job token", "identity"])
def test_runs_and_their_files_belong_to_one_team(cluster, teams, kind):
    """Both teams use the same job ID and idempotency key."""
    runs = {}
    for team in "ab":
        script = f"seq 1000; echo {team}; exit 3"
        started = upload(cluster, teams[team][kind], team, script, f"of {team}", key=kind)
        runs[team] = finished(teams[team][kind], started.json())
    for team, other in ("ab", "ba"):
        own, strangers, run = teams[team][kind], teams[other].values(), runs[team]
        failed = f"/v1/run/{run['ID']}"
        running = upload(cluster, own, team, "exec sleep 600", "waiting").json()
        cancel = f"/v1/run/{running['ID']}/cancel"
        for method, path, query in (
            ("GET", failed, {}),
            ("GET", f"{failed}/output", {"name": "copy"}),
            ("GET", f"{failed}/stdout", {}),
            ("POST", f"{failed}/retry", {}),
            ("POST", cancel, {}),
            ("DELETE", failed, {}),
        ):
            # The response must not even reveal that the run exists.
            absent = re.sub(r"[0-9a-f]{8}-", "00000000-", path, count=1)
            for api, namespace in itertools.product(strangers, (team, other, "*")):
                sent = query | {"namespace": namespace}
                reply = api.send(method, path, query=sent)
                assert reply.status in (400, 403, 404), (method, path, namespace, reply)
                assert reply == api.send(method, absent, query=sent)
        assert statuses(strangers, "GET", "/v1/job/work/runs", namespace=team) == {403}
        for api in strangers:
            assert upload(cluster, api, team, "true", "planted").status_code == 403
            listed = api.get("/v1/job/work/runs", namespace=other)
            assert {row["Namespace"] for row in listed} == {other}

        assert own.get("/v1/job/work/runs", namespace=team)[0]["ID"] == running["ID"]
        assert own.get(f"{failed}/output", namespace=team, name="copy") == f"of {team}"
        assert own.get(f"{failed}/stdout", namespace=team).endswith(f"\n1000\n{team}\n")
        assert not own.get(f"/v1/run/{running['ID']}", namespace=team)["Finished"]
        own.put(cancel, namespace=team)
        assert finished(own, running)["State"] == "canceled"
        assert finished(own, own.put(f"{failed}/retry", namespace=team))["ExitCode"] == 3
        teams[team]["deployer"].delete(failed, namespace=team)
        assert statuses([own], "GET", failed, namespace=team) == {404}


def test_a_files_digest_gives_another_team_no_hold_on_it(cluster, teams):
    a, b = teams["a"]["deployer"], teams["b"]["deployer"]
    content = "the same bytes"
    run = finished(a, upload(cluster, a, "a", "true", content).json())
    assert run["Inputs"][0]["Digest"] == digest_of(content.encode())

    task = shell('echo "<$(ls "$NOMAD_INPUT_DIR")>"')
    spec = job("borrower", group(task, Networks=[{"Mode": "none"}]), kind="batch")
    b.put("/v1/jobs", {"Job": spec | {"Namespace": "b", "RunInputs": run["Inputs"]}})
    borrowed = finished(b, {"ID": "borrower", "Namespace": "b"})
    assert borrowed["Instances"][0]["Tasks"][0]["Stdout"] == "<>\n"

    twin = finished(b, upload(cluster, b, "b", "true", content).json())
    assert b.get(f"/v1/run/{twin['ID']}/output", namespace="b", name="copy") == content
    b.delete(f"/v1/run/{twin['ID']}", namespace="b")
    assert a.get(f"/v1/run/{run['ID']}/output", namespace="a", name="copy") == content


@pytest.fixture
def receiver():
    """A web server outside the cluster."""
    with recording_server(LAN_HOST) as server:
        yield server


@contextlib.contextmanager
def recording_server(address):
    """Serve HTTP, and record each POST as its path, headers and body."""
    posts = []

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.end_headers()
            self.wfile.write(b"outside\n")

        def do_POST(self):
            body = self.rfile.read(int(self.headers["Content-Length"]))
            posts.append((self.path, self.headers, body))
            self.do_GET()

    with http.server.ThreadingHTTPServer((address, 0), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield SimpleNamespace(port=server.server_port, posts=posts)
        finally:
            server.shutdown()


def test_notices_go_only_to_a_teams_own_channel(cluster, teams, receiver):
    """Both teams' channels have the same name."""
    path, keys = "/v1/alerts/channel/results", {team: os.urandom(32) for team in "ab"}

    def channel(team):
        secret = "whsec_" + base64.b64encode(keys[team]).decode()
        return {
            "Name": "results",
            "Type": "runs",
            "URL": f"http://{LAN_HOST}:{receiver.port}/{team}",
            "Secret": secret,
        }

    for team, other in ("ab", "ba"):
        own, strangers = teams[team]["deployer"], teams[other].values()
        # The receiver has a private address, which takes an operator.
        own.put(path, channel(team), namespace=team)
        with pytest.raises(Exception, match="only public addresses"):
            own.put(f"{path}/test", namespace=team)
        assert f"/{team}" not in [posted for posted, _, _ in receiver.posts]
        cluster.api.put(path, channel(team), namespace=team)
        own.put(f"{path}/test", namespace=team)
        assert statuses(strangers, "PUT", path, channel(other), namespace=team) == {403}
        assert statuses(strangers, "PUT", f"{path}/test", namespace=team) == {403}
        assert statuses(strangers, "DELETE", path, namespace=team) == {403}
    for team in "ab":
        own = teams[team]["deployer"]
        assert [row["Namespace"] for row in own.get("/v1/alerts/channels", namespace="*")] == [team]
        run_id = upload(cluster, own, team, "true", "noticed").json()["ID"]
        wait(
            lambda run_id=run_id: any(run_id == post[1]["Webhook-Id"] for post in receiver.posts),
            "the notice",
        )
    for team in "ab":
        teams[team]["deployer"].delete(path, namespace=team)
    for posted, headers, body in receiver.posts:
        team, event = posted[1:], json.loads(body)
        assert event["Type"] == "test" or event["Run"]["Namespace"] == team
        signed = f"{headers['Webhook-Id']}.{headers['Webhook-Timestamp']}.".encode() + body
        signature = base64.b64encode(hmac.digest(keys[team], signed, "sha256")).decode()
        assert headers["Webhook-Signature"] == f"v1,{signature}"


@pytest.fixture(scope="module")
def stacks(cluster, teams, tmp_path_factory):
    """Both teams' deployers have deployed the stack `site`, with a route and a volume."""
    app = App(cluster.site, tmp_path_factory.mktemp("stacks") / "site")

    def cli(team, *words, status=0):
        token = teams[team]["deployer"].token
        return app.cli(*words, NOMAD_NAMESPACE=team, NOMAD_TOKEN=token, status=status)

    for team in "ab":
        web = {
            "image": IMAGE,
            "init": True,
            "restart": "always",
            "command": [
                "sh",
                "-c",
                f"echo site-{team} > /data/index.html; httpd -f -p 80 -h /data",
            ],
            "volumes": ["data:/data"],
            "labels": {
                "traefik.enable": "true",
                "traefik.http.routers.site.rule": f"Host(`site-{team}.test`)",
                "traefik.http.services.site.loadbalancer.server.port": "80",
            },
        }
        app.define({"web": web}, volumes={"data": {}})
        cli(team, "up")
    yield SimpleNamespace(app=app, cli=cli)
    for team in "ab":
        cli(team, "down")


@pytest.mark.usefixtures("stacks")
def test_a_release_is_visible_to_its_own_team_and_changes_only_its_jobs(cluster, teams):
    def version(team):
        return cluster.api.get("/v1/job/site-web", namespace=team)["Version"]

    for team, other in ("ab", "ba"):
        own, rival, strangers = (
            teams[team]["deployer"],
            teams[other]["deployer"],
            teams[other].values(),
        )
        release = own.get("/v1/releases", namespace=team, stack="site")[0]
        path = f"/v1/release/{release['ID']}"
        assert own.get(path, namespace=team)["Namespace"] == team
        assert statuses(strangers, "GET", "/v1/releases", namespace=team) == {403}
        assert statuses(strangers, "GET", path, namespace=team) == {403}
        assert statuses([rival], "GET", path, namespace=other) == {404}
        for namespace in (other, "*"):
            assert release["ID"] not in str(
                rival.send("GET", f"/v1/releases?namespace={namespace}")
            )

        spec = own.get("/v1/job/site-web", namespace=team)
        spec["Meta"]["changed_by"] = team
        body = {"Stack": "site", "Jobs": [{"Job": spec}], "IgnoreRequests": True}
        before = version(team)
        for extra in ({}, {"DryRun": True}, {"RollbackTo": 1}):
            assert statuses(strangers, "PUT", "/v1/releases", body | extra, namespace=team) == {403}
        # The job names this team's namespace, but the request's decides.
        planted = job("planted", group(shell("true"), count=0), Meta={"nomadpy_stack": "planted"})
        planted["TaskGroups"][0]["Networks"] = [{"Mode": "none"}]
        smuggled = {"Stack": "planted", "Jobs": [{"Job": planted | {"Namespace": team}}]}
        assert rival.put("/v1/releases", smuggled, namespace=other)["Release"]["Namespace"] == other
        assert statuses([own], "GET", "/v1/job/planted", namespace=team) == {404}
        rival.delete("/v1/job/planted", namespace=other, purge="true")
        assert version(team) == before
        own.put("/v1/releases", body, namespace=team)
        wait(lambda team=team, before=before: version(team) > before, "the team's own release")


@pytest.mark.usefixtures("stacks")
def test_request_figures_and_logs_show_only_a_teams_own_routes(cluster, teams):
    """Both teams' services have the same name."""
    for team in "ab":
        wait(functools.partial(serves, "", cluster.hosts[0].address, 80, f"site-{team}"), "a page")
    for (team, other), route in itertools.product(("ab", "ba"), ("traffic", "requests")):
        own, path = teams[team]["deployer"], f"/v1/ingress/{route}"
        assert statuses(teams[other].values(), "GET", path, namespace=team) == {403}
        assert statuses(teams[other].values(), "GET", path, namespace="*") <= {400, 403}
        (service,) = own.get("/v1/ingress/requests", namespace=team, job="site-web")["Services"]
        for query in ({}, {"job": "site-web"}, {"service": service}):
            read = functools.partial(own.get, path, namespace=team, **query)
            wait(lambda read=read, team=team: f"'Host': 'site-{team}.test'" in str(read()), route)
            assert f"site-{other}" not in str(read())
    # Paths can be private, so reading jobs is not enough.
    reader = team_api(cluster, "a", "read")
    assert statuses([reader], "GET", "/v1/ingress/requests", namespace="a") == {403}
    figures = reader.get("/v1/ingress/traffic", namespace="a", job="site-web")
    assert figures["Total"]["Requests"]
    assert "'Path'" not in str(figures)


def test_only_an_operator_exports_a_stack_or_moves_a_hosts_data_in(cluster, teams, stacks):
    app, node_id = stacks.app, cluster.hosts[0].node("h1")["ID"]
    label = "--label=com.docker.compose.project=old"
    app.run(
        "docker", "volume", "create", label, "--label=com.docker.compose.volume=data", "old_data"
    )
    app.run(
        "docker",
        "run",
        "--rm",
        "--network=none",
        "-v=old_data:/data",
        IMAGE,
        "sh",
        "-c",
        "echo old > /data/row",
    )
    everyone = [*teams["a"].values(), *teams["b"].values()]
    for team in "ab":
        listed = cluster.api.get("/v1/volumes", type="host", namespace=team)
        (volume,) = [row for row in listed if row["Name"] == "site-data"]
        empty = create_volume(cluster, teams[team]["deployer"], team, "moved", "mkdir")
        project = {"node_id": node_id, "project": "old"}
        copy = project | {"source": "old_data", "volume_id": empty["ID"]}
        for method, path, query in (
            ("GET", "volumes/export", {"node_id": node_id, "volume_ids": volume["ID"]}),
            ("GET", "compose-project", project),
            ("POST", "compose-project/copy", copy),
        ):
            path = f"/v1/client/{path}"
            assert statuses(everyone, method, path, namespace=team, **query) == {403}
            assert os.listdir(empty["HostPath"]) == []
            assert statuses([cluster.api], method, path, namespace=team, **query) == {200}
        assert os.listdir(empty["HostPath"]) == ["row"]
        digest = "GET", "/v1/client/volumes/digest"
        query = {"node_id": node_id, "volume_id": volume["ID"]}
        other = "b" if team == "a" else "a"
        assert statuses([teams[team]["deployer"]], *digest, namespace=team, **query) == {200}
        assert statuses(teams[other].values(), *digest, namespace=team, **query) == {403}
        assert statuses([teams[other]["deployer"]], *digest, namespace=other, **query) == {404}
        cluster.api.delete(f"/v1/volume/host/{empty['ID']}", namespace=team)

        assert "management token" in stacks.cli(team, "stack", "export", team, status=1)
        app.cli("stack", "export", f"-namespace={team}", team)
        (archive,) = (app.directory / team).glob("*.tar.gz")
        with tarfile.open(archive) as files:
            assert files.extractfile("data/index.html").read() == f"site-{team}\n".encode()


def create_volume(cluster, api, team, name, plugin):
    capability = {"AccessMode": "single-node-writer", "AttachmentMode": "file-system"}
    volume = {
        "Name": name,
        "Namespace": team,
        "PluginID": plugin,
        "NodeID": cluster.hosts[0].node("h1")["ID"],
        "RequestedCapabilities": [capability],
    }
    created = api.put("/v1/volume/host/create", {"Volume": volume}, namespace=team)["Volume"]
    path = f"/v1/volume/host/{created['ID']}"
    wait(lambda: api.get(path, namespace=team)["State"] == "ready", f"volume {name}")
    return api.get(path, namespace=team)


def test_outside_faults_and_splits_cut_only_a_teams_own_connections(cluster, teams, receiver):
    """Both teams have the jobs `left` and `right`, and use the same outside dependency."""
    script = "cd $NOMAD_TASK_DIR; echo $NOMAD_JOB_ID > index.html; exec busybox httpd -f -p 8080"
    jobs = [*itertools.product("ab", ("left", "right")), ("b", "only-b")]
    for team, name in jobs:
        submit(cluster, name, shell(script), team=team)
    links = {}
    for team in "ab":
        left, right = (allocation(cluster, team, name, "running") for name in ("left", "right"))
        network = f"/run/nomadpy/network/{left['ID']}/netns"
        links[team, "outside"] = network, LAN_HOST, receiver.port
        links[team, "right"] = network, right["NetworkStatus"]["Address"], 8080

    def broken():
        return {key for key, link in links.items() if not serves(*link, key[1])}

    own, strangers = teams["a"]["deployer"], teams["b"].values()
    for spec, expected in (
        (
            {"Fault": "cut", "Caller": "left", "Job": f"{LAN_HOST}:{receiver.port}"},
            {("a", "outside")},
        ),
        ({"Fault": "split", "Job": "left/right"}, {("a", "right")}),
        # Naming the other team's address affects only the caller's own packets.
        ({"Fault": "cut", "Caller": "left", "Job": f"{links['b', 'right'][1]}:8080"}, set()),
    ):
        wait(lambda: not broken(), "every link to work")
        body = spec | {"Duration": 120 * SECOND}
        assert statuses(strangers, "PUT", "/v1/faults", body, namespace="a") == {403}
        path = f"/v1/fault/{own.put('/v1/faults', body, namespace='a')['ID']}"
        assert broken() == expected
        assert teams["b"]["deployer"].get("/v1/faults", namespace="*") == []
        assert statuses(strangers, "DELETE", path, namespace="a") == {403}
        assert own.delete(path, namespace="a")["Errors"] == []
    for spec in (
        {"Fault": "split", "Job": "left/only-b"},
        {"Fault": "cut", "Caller": "only-b", "Job": f"{LAN_HOST}:{receiver.port}"},
    ):
        body = spec | {"Duration": SECOND}
        assert statuses([own], "PUT", "/v1/faults", body, namespace="a") == {404}
        assert statuses([teams["b"]["deployer"]], "PUT", "/v1/faults", body, namespace="b") == {200}
        wait(lambda: not cluster.api.get("/v1/faults", namespace="*"), "the fault to end")
    for team, name in jobs:
        cluster.api.delete(f"/v1/job/{name}", namespace=team)


def test_a_relay_needs_a_shell_in_the_teams_own_preview(cluster, teams):
    preview = preview_name("shop", "chaos-0123abcd")
    names = f"{preview}-web", "not-a-preview"
    for name in names:
        submit(cluster, name, contained(IMAGE, "sleep 600"))
    own, production = (allocation(cluster, "a", name, "running") for name in names)

    def first_message(api, alloc):
        with client_of(cluster, "a", api.token) as client:
            target = client.target(f"/v1/client/allocation/{alloc['ID']}/relay")
            relay = WebSocket(client.open_socket(), client.host, target, api.token)
            with contextlib.closing(relay):
                return str(relay.receive())

    deployer = teams["a"]["deployer"]
    assert "Ready" in first_message(deployer, own)
    assert "only the previews" in first_message(deployer, production)
    others = (api for team in teams.values() for api in team.values() if api is not deployer)
    for api in others:
        assert re.search("Permission denied|Unknown allocation", first_message(api, own))
    for name in names:
        cluster.api.delete(f"/v1/job/{name}", namespace="a")


def test_a_power_cut_discards_only_a_teams_own_writes(cluster, teams):
    """Both teams have a preview with the same name on one node."""
    stack = preview_name("shop", "chaos-0123abcd")
    name, volumes = f"{stack}-db", {}
    task = contained(IMAGE, "sleep 600", VolumeMounts=[{"Volume": "data", "Destination": "/data"}])
    for team in "ab":
        deployer = teams[team]["deployer"]
        volumes[team] = create_volume(cluster, deployer, team, f"{stack}-data", "preview-disk")
        mounted = {"data": {"Type": "host", "Source": f"{stack}-data"}}
        submit(cluster, name, task, team=team, Volumes=mounted)
    allocs = {team: allocation(cluster, team, name, "running") for team in "ab"}
    spec = {"Fault": "power-cut", "Job": name}
    assert statuses(teams["b"].values(), "PUT", "/v1/faults", spec, namespace="a") == {403}
    rows = {team: Path(volume["HostPath"], "row") for team, volume in volumes.items()}
    for row in rows.values():
        row.write_text("not synced")
    teams["a"]["deployer"].put("/v1/faults", spec, namespace="a")
    allocation(cluster, "a", name, "failed")
    wait(rows["a"].parent.exists, "the disk to return")
    assert not rows["a"].exists() or rows["a"].read_text() == ""
    assert rows["b"].read_text() == "not synced"
    assert allocation(cluster, "b", name, "running")["TaskStates"] == allocs["b"]["TaskStates"]
    for team in "ab":
        cluster.api.delete(f"/v1/job/{name}", namespace=team)
    for team, volume in volumes.items():
        path = f"/v1/volume/host/{volume['ID']}"
        wait(
            lambda path=path, team=team: [cluster.api.delete(path, namespace=team)], "its deletion"
        )


WORKER = """
import http.server, os
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(os.environ["NOMAD_NAMESPACE"].encode() + b"\\n")
    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.do_GET()
        self.wfile.write(self.headers["Nomad-Worker-Token"].encode())
http.server.HTTPServer(("", int(os.environ["PORT"])), Handler).serve_forever()
"""


def warm_job(name, team, task, mode, **workers):
    return job(
        name,
        group(task, Networks=[{"Mode": mode}] if mode else []),
        kind="batch",
        Namespace=team,
        Constraints=[on_node("h1")],
        ParameterizedJob={"Payload": "optional"},
        RunPolicy={"Workers": workers},
    )


def worker_task():
    return shell(f"exec {sys.executable} -S -c '{WORKER}'", Resources={"CPU": 20, "MemoryMB": 64})


def test_warm_workers_serve_only_their_own_team(cluster, teams):
    """Both teams' workers have the same job ID, node and port."""
    allocs, tokens = {}, {}
    for team in "ab":
        spec = warm_job("warm", team, worker_task(), "bridge", Min=1, Port=8080)
        teams[team]["deployer"].put("/v1/jobs", {"Job": spec})
    for team in "ab":
        own = teams[team]["deployer"]
        run = finished(own, own.put("/v1/job/warm/runs", {}, namespace=team))
        served_by, tokens[team] = run["Instances"][0]["Tasks"][0]["Stdout"].split()
        assert served_by == team
        allocs[team] = allocation(cluster, team, "warm%2Fworkers", "running")
    assert tokens["a"] != tokens["b"]
    for team, other in ("ab", "ba"):
        strangers = teams[other].values()
        assert statuses(strangers, "PUT", "/v1/job/warm/runs", {}, namespace=team) == {403}
        assert statuses(strangers, "PUT", "/v1/job/warm/runs/cancel", namespace=team) == {403}
        assert statuses(strangers, "DELETE", "/v1/job/warm%2Fworkers", namespace=team) == {403}
        address = allocs[team]["NetworkStatus"]["Address"]
        for caller in "ab":
            network = f"/run/nomadpy/network/{allocs[caller]['ID']}/netns"
            assert serves(network, address, 8080, team) == (caller == team)
        # A job that looks like the derived one must not get runs.
        copy = allocs[team]["Job"] | {"Namespace": other, "ID": "x/workers", "ParentID": "x"}
        for workers in ({"Max": 1}, copy["RunPolicy"]["Workers"]):
            with pytest.raises(Exception, match=r"require a batch job|is derived"):
                teams[other]["deployer"].put(
                    "/v1/jobs", {"Job": copy | {"RunPolicy": {"Workers": workers}}}
                )
    for team in "ab":
        cluster.api.delete("/v1/job/warm", namespace=team, purge="true")


def test_warm_workers_cannot_aim_their_node_at_a_program_on_the_host(cluster, teams):
    """Team `b` may not use the host's network, on whose loopback address the program listens."""
    own = teams["b"]["deployer"]
    with contextlib.ExitStack() as stack:
        with entered(cluster.hosts[0].namespace):
            program = stack.enter_context(recording_server("127.0.0.1"))
        port = {"Label": "worker", "Value": program.port}
        claiming = {"CPU": 20, "MemoryMB": 32, "Networks": [{"ReservedPorts": [port]}]}
        offline = {"network_mode": "none"}
        cases = {
            "host": (shell("sleep 600"), "host", "/"),
            "unset": (shell("sleep 600"), "", "/"),
            "bridge": (shell("sleep 600"), "bridge", "/"),
            "none": (shell("sleep 600"), "none", "/"),
            "path": (shell("sleep 600"), "bridge", f"@127.0.0.1:{program.port}/"),
            "offline": (contained(IMAGE, "sleep 600", Config=offline), "", "/"),
            "claim": (contained(IMAGE, "sleep 600", Config=offline, Resources=claiming), "", "/"),
        }
        accepted = []
        for name, (task, mode, path) in cases.items():
            settings = {"Port": program.port, "Path": path, "StartTimeout": SECOND}
            spec = warm_job(f"aim-{name}", "b", task, mode, **settings)
            reply = own.send("PUT", "/v1/jobs", {"Job": spec})
            if reply.status == 200:
                accepted.append(name)
                stack.callback(own.delete, f"/v1/job/aim-{name}", namespace="b", purge="true")
                own.put(f"/v1/job/aim-{name}/runs", {}, namespace="b")

        def has_given_up(name):
            stubs = own.get(f"/v1/job/aim-{name}%2Fworkers/allocations", namespace="b")
            return any("did not respond" in events(stub) for stub in stubs if stub["TaskStates"])

        wait(lambda: program.posts or all(map(has_given_up, accepted)), "the probes to fail")
        assert program.posts == []
        assert accepted == ["unset", "bridge", "none"]


@pytest.fixture
def limited(cluster):
    """The deployer of a third team, whose quota has 100 MiB."""
    limits = [{"Region": "global", "RegionLimit": {"MemoryMB": 100}}]
    cluster.api.put("/v1/quota/small", {"Name": "small", "Limits": limits})
    cluster.api.put("/v1/namespace/c", {"Name": "c", "Quota": "small"})
    yield deployer_api(cluster, "c")
    for stub in cluster.api.get("/v1/jobs", namespace="c"):
        if not stub["ParentID"]:
            cluster.api.delete(f"/v1/job/{stub['ID']}", namespace="c")
    wait(lambda: not live_allocs(cluster.api, "c"), "the team's jobs to stop")


def live_allocs(api, team):
    stubs = api.get("/v1/allocations", namespace=team)
    return [stub["ID"] for stub in stubs if stub["ClientStatus"] in ("pending", "running")]


def wait_for_quota(api, job_id):
    def is_blocked():
        evaluations = api.get(f"/v1/job/{job_id}/evaluations", namespace="c")
        return any(row["Status"] == "blocked" and row["QuotaLimitReached"] for row in evaluations)

    wait(is_blocked, f"{job_id} to wait for its quota")


def test_warm_workers_count_toward_the_quota(limited):
    limited.put("/v1/jobs", {"Job": warm_job("warm", "c", worker_task(), "bridge", Min=3)})
    wait_for_quota(limited, "warm%2Fworkers")
    run = finished(limited, limited.put("/v1/job/warm/runs", {}, namespace="c"))
    assert run["State"] == "succeeded"
    assert len(live_allocs(limited, "c")) == 1


def test_resizing_cannot_exceed_the_quota_or_free_memory_that_is_in_use(cluster, limited):
    script = "dd if=/dev/zero of=/dev/shm/held bs=1M count=40; echo holding; sleep 600"

    def deploy(name, memory_mb):
        resources = {"CPU": 20, "MemoryMB": memory_mb, "Resize": "in-place"}
        task = contained(IMAGE, script, Resources=resources)
        spec = job(name, group(task, Networks=[{"Mode": "none"}]), Namespace="c")
        limited.put("/v1/jobs", {"Job": spec | {"Constraints": [on_node("h1")]}})

    def limit_mb():
        docker = ["docker", "-H", cluster.site.node_docker.endpoint]
        command = [*docker, "inspect", "--format={{.HostConfig.Memory}}", f"main-{alloc_id}"]
        return int(subprocess.check_output(command)) >> 20

    deploy("sized", 64)
    alloc_id = allocation(cluster, "c", "sized", "running")["ID"]
    logs = f"/v1/client/fs/cat/{alloc_id}?namespace=c&path=alloc/logs/main.stdout.0"
    wait(lambda: limited.get(logs), "the task to hold its memory")
    deploy("sized", 96)
    wait(lambda: limit_mb() == 96, "the size that fits")

    deploy("sized", 20)
    path = f"/v1/allocation/{alloc_id}?namespace=c"
    wait(lambda: "Waiting to resize" in events(limited.get(path)), "the resize to wait")
    deploy("second", 64)
    wait_for_quota(limited, "second")

    deploy("sized", 128)
    wait_for_quota(limited, "sized")
    assert (live_allocs(limited, "c"), limit_mb()) == ([alloc_id], 96)


def test_a_pool_token_belongs_to_operators_and_admits_only_clients_of_its_pool(cluster, teams):
    cluster.api.put("/v1/node/pools", {"Name": "spot"})
    created = cluster.api.put("/v1/cluster/join-token", {"NodePool": "spot"})
    token, path = join_token.decode(created["Token"]), "/v1/cluster/join-token"
    rules = 'node_pool "*" { policy = "write" }\nnode { policy = "write" }'
    cluster.api.put("/v1/acl/policy/pools", {"Name": "pools", "Rules": rules})
    owner = cluster.api.put("/v1/acl/token", {"Type": "client", "Policies": ["pools"]})
    others = map(cluster.hosts[0].api, (owner["SecretID"], created["Token"], token.secret.hex()))
    callers = [*teams["a"].values(), *others]
    for method, route, body in (
        ("PUT", path, {"NodePool": "spot"}),
        ("GET", f"{path}s", None),
        ("GET", "/v1/cluster/join-history", None),
        ("DELETE", f"{path}/{token.id}", None),
    ):
        assert statuses(callers, method, route, body, namespace="a") == {403}

    def join(api, **fields):
        body = {
            "ID": token.id,
            "Secret": token.secret.hex(),
            "SigningRequest": signing_request(KEY, Names()).decode(),
            "Role": "client",
            "NodeName": "spot-1",
            "NodePool": "spot",
        }
        return api.send("PUT", "/v1/cluster/join", body | fields).status

    anonymous, deployer = cluster.hosts[0].api(""), teams["a"]["deployer"]
    assert join(deployer, Secret=deployer.token) == 403
    for fields in ({"Role": "server"}, {"NodePool": "default"}, {"NodePool": ""}):
        assert join(anonymous, **fields) == 403
    assert join(anonymous) == 200
    cluster.api.delete(f"{path}/{token.id}")
    assert join(anonymous) == 403
