"""A team uses a default cluster from another machine, with shared contexts, and without editing the server's files."""

import json
import re
from types import SimpleNamespace

import pytest
from jepsen_style.lab.lab import running_lab
from jepsen_style.lab.lan import GATEWAY

from tests.support.s3_servers import ACCESS_KEY, SECRET_KEY, s3_server
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

COMPOSE = """name: shop
services:
  web:
    build: box
    command: sh -c 'echo $$COPY >>/data/index.html; exec httpd -f -p 8080 -h /data'
    environment: {COPY: "${NOMADPY_PREVIEW:-production}"}
    init: true
    ports: ["8080:8080"]
    volumes: ["data:/data"]
    secrets: [key]
    x-nomadpy-expose: shop.example.org
  echo:
    build: box
    command: nc -ll -p 7000 -e cat
    init: true
    restart: always
volumes:
  data: {name: shop-pages}
secrets:
  key: {file: box/Dockerfile}
"""
LEGACY = """job "legacy" {
  group "app" {
    network { mode = "bridge" }
    task "app" {
      driver = "exec"
      vault {}
      template {
        data        = "{{ with secret `kv/data/default/legacy/db` }}{{ .Data.data.word }}{{ end }}"
        destination = "local/word"
      }
      config {
        command = "/bin/sh"
        args    = ["-c", "curl -sT /local/word 127.0.0.1:8500/v1/kv/word; sleep 600"]
      }
    }
  }
}"""
ECHO_CLIENT = """import os, socket, threading
data, connection = os.urandom(32 << 20), socket.create_connection(("127.0.0.1", 7000), 120)
threading.Thread(target=lambda: (connection.sendall(data), connection.shutdown(socket.SHUT_WR))).start()
assert connection.makefile("rb").read() == data
"""


def type_in(host, command, *, fails=False):
    result = host.attempt(command)
    print(f"{host.name}$ {command}\n{result.stdout}", end="", flush=True)
    assert bool(result.returncode) == fails, result.stdout
    return result.stdout


@pytest.fixture(scope="module")
def team(_site, tmp_path_factory):
    with running_lab(tmp_path_factory.mktemp("journals")) as lab:
        server, laptop = (_site.current.add_host(lab, name) for name in ("server", "laptop"))
        type_in(server, "nomadpy cluster init")
        operator = ". /etc/nomadpy/admin.env; nomadpy"
        type_in(server, f"{operator} network enable -allow-unencrypted")
        for role in ("admin", "viewer", "deployer"):
            type_in(server, f"{operator} context share -role {role} ann >{role}")
            laptop.write(role, (server.home / role).read_text())
            type_in(laptop, f"nomadpy context import -use -name {role} - <{role}")
        laptop.run(
            "mkdir -p box/bin; cp $(which busybox) box/bin; chroot box /bin/busybox --install -s /bin"
        )
        laptop.write("box/Dockerfile", "FROM scratch\nCOPY . /")
        laptop.write("compose.yaml", COMPOSE)
        assert "https://shop.example.org/" in type_in(
            laptop, "nomadpy up; nomadpy cluster ca >ca.pem"
        )

        def page(host_name):
            resolve = f"--resolve {host_name}:443:{server.address}"
            return laptop.attempt(f"curl -sf --cacert ca.pem {resolve} https://{host_name}/").stdout

        def nomadpy(arguments, **options):
            return type_in(laptop, f"nomadpy {arguments}", **options)

        assert wait(lambda: page("shop.example.org"), "the site") == "production\n"
        yield SimpleNamespace(server=server, laptop=laptop, page=page, nomadpy=nomadpy)


def test_each_role_has_only_its_own_permissions(team):
    team.nomadpy("stack ps -context viewer shop")
    team.nomadpy("stack logs -context viewer shop")
    for command in (
        "job stop -context viewer shop-web",
        "var get -context viewer nomad/jobs/~stack-shop",
        "port-forward -context viewer shop-echo 7000",
        "context share -role admin bob",
        "cluster unset acme",
        "volume delete shop-pages",
    ):
        assert "Permission denied" in team.nomadpy(command, fails=True)


def test_port_forward_reaches_a_private_service_and_its_replacement(team):
    laptop, log = team.laptop, team.laptop.home / "forward.log"
    laptop.write("echo.py", ECHO_CLIENT)
    laptop.run("setsid -f nomadpy port-forward shop-echo 7000 >forward.log 2>&1")
    wait(lambda: "Forwarding 127.0.0.1:7000" in log.read_text(), "the listener")
    type_in(laptop, "time python3 echo.py")
    team.nomadpy("job restart -yes -reschedule shop-echo")
    wait(lambda: not laptop.attempt("python3 echo.py").returncode, "the replacement")
    assert "Now forwarding to allocation" in type_in(laptop, "cat forward.log")


def test_a_preview_has_its_own_data_and_leaves_nothing_when_it_expires(team):
    def inventory():
        paths = {"jobs": "ID", "vars": "Path", "volumes?type=host": "Name"}
        return sorted(
            row[key]
            for path, key in paths.items()
            for row in json.loads(team.laptop.run(f"nomadpy operator api -X GET /v1/{path}"))
        ), team.server.run("docker ps -q; ls /var/lib/nomadpy/host_volumes")

    before = inventory()
    name = re.search(r"https://([\w-]+)\.shop", team.nomadpy("up -preview feature/login"))[1]
    assert wait(lambda: team.page(f"{name}.shop.example.org"), "the preview") == f"{name}\n"
    team.nomadpy("up -detach -preview closed")
    assert "is down" in team.nomadpy("down -preview closed")
    team.nomadpy("up -preview feature/login -ttl 1s")
    wait(lambda: inventory() == before, "the previews to be deleted")
    assert team.page("shop.example.org") == "production\n"


def test_builtin_vault_and_consul_need_no_configuration(team):
    team.laptop.write("legacy.hcl", LEGACY)
    team.nomadpy("var set vault/kv/default/legacy/db word=sesame")
    rule = 'path "vault/kv/default/legacy/*" { capabilities = ["read"] }'
    team.laptop.write("policy.hcl", f'namespace "default" {{\nvariables {{\n{rule}\n}}\n}}')
    team.nomadpy("acl policy apply -context admin -namespace default -job legacy legacy policy.hcl")
    team.nomadpy("job run -detach legacy.hcl")
    read = "nomadpy kv get -context admin word"
    wait(lambda: "sesame" in team.laptop.attempt(read).stdout, "the task to copy the secret")


def test_volume_backups_follow_cluster_settings_and_survive_a_restart(team):
    password = "correct-horse-battery"
    team.laptop.write("password", password)
    team.nomadpy("volume backup create shop-pages", fails=True)
    with s3_server(host=GATEWAY) as storage:
        output = team.nomadpy(
            "cluster set -context admin volume_backups.password=- <password "
            f"volume_backups.repository=s3:{storage.endpoint}/{storage.new_bucket()} "
            f"volume_backups.environment.AWS_ACCESS_KEY_ID={ACCESS_KEY} "
            f"volume_backups.environment.AWS_SECRET_ACCESS_KEY={SECRET_KEY}"
        )
        assert "Warning" not in output
        backup = re.search(
            r"Created backup (\w+)", team.nomadpy("volume backup create shop-pages")
        )[1]
        team.server.kill("nomadpy")
        listing = "nomadpy volume backup list shop-pages"
        wait(lambda: backup in team.laptop.attempt(listing).stdout, "the restarted client")
    assert password not in team.nomadpy("cluster settings -context admin")
    search = f"grep -rl {password} /var/lib/nomadpy/{{server,client}} /var/log /dev/lab.log"
    assert team.server.attempt(search).stdout == ""
    team.nomadpy("cluster unset -context admin volume_backups", fails=True)
    team.nomadpy("cluster unset -context admin -force volume_backups")
    node = "nomadpy node status -context admin -self -verbose"
    wait(lambda: "restic" not in team.laptop.run(node), "the client to drop the repository")
