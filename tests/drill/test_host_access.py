"""Applications that need a writable file, Docker's resolver or a grant run on default hosts. The steps depend on each other."""

import json
import re

import pytest

from tests.support.drill.application_images import build_host_access_images
from tests.support.drill.default_site import default_site
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

FILES = {
    "blog/compose.yaml": """services:
  isso:
    image: isso:0.14.0
    restart: always
    environment: {RELEASE: "${RELEASE:-1}"}
    volumes: ["./comments.db:/srv/comments.db", "./isso.cfg:/config/isso.cfg:ro"]
  nginx:
    image: base:local
    command: nginx -g 'daemon off;'
    ports: ["8081:80"]
    volumes: ["./nginx.conf:/etc/nginx/nginx.conf"]
""",
    "blog/comments.db": "",
    "blog/isso.cfg": """[general]
dbpath = /srv/comments.db
host = http://localhost/
[server]
listen = http://0.0.0.0:8080
[guard]
enabled = false
""",
    "blog/nginx.conf": """events {}
http { server {
  resolver 127.0.0.11 valid=1s;
  set $backend isso;
  location / { proxy_pass http://$backend:8080; }
  location /edition { return 200 first; }
} }
""",
    "watch/compose.yaml": """services:
  socket-proxy:
    image: base:local
    command: haproxy -W -f /haproxy.cfg
    ports: ["8082:2375"]
    volumes: ["/var/run/docker.sock:/docker.sock:ro", "./haproxy.cfg:/haproxy.cfg:ro"]
  node-exporter:
    image: base:local
    command: prometheus-node-exporter --path.rootfs=/host --collector.disable-defaults --collector.os
    ports: ["8083:9100"]
    volumes: ["/:/host:ro"]
""",
    "watch/haproxy.cfg": """global
  maxconn 20
listen docker
  mode http
  bind :2375
  http-request deny unless METH_GET { path /containers/json }
  server docker /docker.sock
""",
}


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with default_site(tmp_path_factory.mktemp("journals"), hosts=2) as site:
        build_host_access_images(site.laptop.host)
        site.create_cluster()
        for name, text in FILES.items():
            (site.project / name).parent.mkdir(exist_ok=True)
            (site.project / name).write_text(text)
        yield site


def expect(site, target, text, options=""):
    command = f"curl -sfm 10 {options} 'http://{site.hosts[0].address}:{target}'"
    wait(
        lambda: text in site.laptop.attempt(command).stdout,
        f"{text} at port {target}",
        seconds=180,
    )


def expect_monitoring(site):
    expect(site, "8082/containers/json", "/node-exporter-")
    codename = site.hosts[0].run(". /etc/os-release; echo $VERSION_CODENAME").strip()
    expect(site, "8083/metrics", f'version_codename="{codename}"')


def test_isso_keeps_its_database_file_behind_an_nginx_that_follows_local_edits(site):
    site.laptop.type_in("cd blog; nomadpy up")
    comment = json.dumps({"text": "a comment", "title": "Home"})
    expect(site, "8081/new?uri=/", "a comment", f"--json '{comment}'")
    (site.project / "blog/nginx.conf").write_text(
        FILES["blog/nginx.conf"].replace("first", "second")
    )
    assert "blog-isso: update" in site.laptop.type_in("cd blog; RELEASE=2 nomadpy up")
    expect(site, "8081/edition", "second")
    expect(site, "8081/?uri=/", "a comment")


def test_the_command_that_up_prints_lets_only_that_stack_monitor_its_host(site):
    rejection = site.laptop.type_in("cd watch; nomadpy up", fails=True)
    assert "docker.sock:ro: root on the host" in rejection
    site.laptop.type_in(re.search("nomadpy stack grant .*", rejection)[0])
    site.laptop.type_in("cd watch; nomadpy up")
    expect_monitoring(site)
    for flags, reason in (("-preview x", "gets no grants"), ("-name other", "stack grant")):
        assert reason in site.laptop.type_in(f"cd watch; nomadpy up {flags}", fails=True)
    assert '"watch" is granted path=/:ro' in site.laptop.attempt("nomadpy doctor").stdout


def test_all_of_them_work_after_a_docker_restart_and_a_reboot(site):
    site.hosts_of("socket-proxy")[0].run("systemctl restart docker")
    expect_monitoring(site)
    for host in site.hosts:
        host.reboot()
    expect_monitoring(site)
    expect(site, "8081/?uri=/", "a comment")


def test_a_revocation_stops_only_its_user_until_the_next_grant(site):
    site.nomadpy("stack revoke watch path=/var/run/docker.sock:ro")
    wait(
        lambda: "stack grant" in site.get("/v1/job/watch-socket-proxy/health")["Reason"],
        "the proxy to stop",
    )
    assert site.hosts_of("node-exporter")
    assert not site.hosts_of("socket-proxy")
    site.nomadpy("stack grant watch path=/var/run/docker.sock:ro")
    expect_monitoring(site)
