"""Data moves from Docker Compose on a host into a stack, and from the stack back to Docker Compose."""

import json
import os
import re
import shutil
import signal
import subprocess

import pytest

from tests.support.compose_site import App, compose_site, service
from tests.support.docker_daemon import import_image
from tests.support.partners import partner
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

FILL = """
set -e; cd /rows; mkdir sub; echo row > sub/row; ln sub/row hard; ln -s /etc/passwd link; mkfifo pipe
echo odd > "$(printf 'caf\\351 $x')"; echo kept > .wh.name; chown -hR 70:71 .; chmod 4750 sub/row; chmod 700 .
echo upload > /uploads/photo; echo own > /own/row; echo state > /state.db; chown 72 /state.db
"""
DESCRIBE = """
for path in /rows /uploads /own /state.db; do find $path | sort | while read -r name; do
stat -c '%N %F %a %u %g %h' "$name"; [ ! -f "$name" ] || [ -L "$name" ] || cat "$name"; done; done | od -c
"""
MOUNTS = (
    "rows:/rows",
    "./uploads:/uploads",
    "/own",
    "./state.db:/state.db",
    "./app.conf:/app.conf",
)


class Compose(App):
    """A project under Docker Compose, in the node's Docker or the user's."""

    def __init__(self, site, directory, *, on_node):
        super().__init__(site, directory)
        self.endpoint = site.node_docker.endpoint if on_node else site.environment["DOCKER_HOST"]

    def cli(self, *words):
        return self.run(partner("docker-compose"), *words, DOCKER_HOST=self.endpoint)

    def sh(self, name, script):
        return self.cli("exec", "-T", name, "sh", "-c", script).strip()


@pytest.fixture(scope="module")
def site():
    with compose_site() as running:
        import_image(running.node_docker.socket)
        yield running


def define(*apps):
    for app in apps:
        services = {"my_db": service(*MOUNTS), "reader": service("rows:/rows:ro")}
        app.define(services, volumes={"rows": {}})
        app.write("app.conf", "first\n")


def test_data_moves_in_and_out_with_its_owners_modes_and_links(site, tmp_path):
    old, app = Compose(site, tmp_path / "host/shop", on_node=True), App(site, tmp_path / "shop")
    new = Compose(site, tmp_path / "new/shop", on_node=False)
    define(old, app, new)
    old.write("state.db", "")
    old.cli("up", "-d")
    old.sh("my_db", FILL)
    original = old.sh("my_db", DESCRIBE)

    assert re.search(r"has data on h1: .*uploads, .*shop_rows", app.cli("up", "-dry-run"))
    assert "docker compose -p shop stop" in app.cli("up", "-copy-volumes", status=1)
    assert app.volumes() == []
    old.cli("stop")
    assert "Not copied" not in app.cli("up", "-copy-volumes")
    assert app.sh("my-db", DESCRIBE) == original
    assert len(app.volumes()) == 4
    app.sh("my-db", "echo new > /rows/new; echo second > /app.conf")
    expected = app.sh("my-db", DESCRIBE)

    app.cli("stack", "export", "../running")
    app.cli("down")
    assert "exists" in app.cli("stack", "export", "../running", status=1)
    app.cli("stack", "export", "shop", "../stopped")
    for export in ("running", "stopped"):
        new.run("sh", tmp_path / export / "load.sh")
        new.cli("up", "-d")
        assert new.sh("my_db", DESCRIBE) == expected
        assert new.sh("my_db", "cat /app.conf") == "second"
        assert new.sh("reader", "cat /rows/new; touch /rows/x 2>/dev/null || echo ro") == "new\nro"
        assert "exists" in new.run("sh", tmp_path / export / "load.sh", status=1)
        new.cli("down")
        (new.directory / "compose.override.yaml").unlink()
    new.write("compose.override.yaml", "services: {}")
    app.cli("stack", "export", "../third")
    flags = re.search(r"followed by: (.*)", new.run("sh", tmp_path / "third/load.sh"))[1].split()
    assert "shop-rows-2" in new.cli("-f", "compose.yaml", *flags, "config")
    assert (new.directory / "compose.override.yaml").read_text() == "services: {}"

    assert "Nothing is left to copy" in app.cli("up", "-copy-from", "h1")
    assert "has data on" not in app.cli("up")
    assert "Nothing is left to copy" in app.cli("up", "-copy-volumes")
    assert app.sh("my-db", DESCRIBE) == expected

    old.cli("start")
    assert old.sh("my_db", DESCRIBE) == original
    old.sh("my_db", "echo later > /rows/later")
    old.cli("stop")
    again = app.cli("up", "-copy-from", "h1", status=1)
    app.cli("up", "-copy-from", "h1", *re.search(r"add: (.*)", again)[1].split())
    assert app.sh("my-db", "cat /rows/later; ls /rows | grep -c new || true") == "later\n0"
    app.cli("down")


def test_interrupted_transfers_leave_nothing_that_could_be_mistaken_for_the_data(site, tmp_path):
    old, app = Compose(site, tmp_path / "host/app", on_node=True), App(site, tmp_path / "big")
    for side in (old, app):
        side.define({"db": service("rows:/a", "blobs:/b")}, volumes={"rows": {}, "blobs": {}})
    old.cli("up", "-d")
    checksums = "cat /a/row; md5sum /b/blob"
    original = old.sh(
        "db", f"echo row > /a/row; head -c 300000000 /dev/urandom > /b/blob; {checksums}"
    )
    old.cli("stop")
    assert "-copy-from HOST:PROJECT" in app.cli("up", "-copy-volumes", status=1)

    def interrupt(words, text, number):
        with app.started(*words) as process:
            assert any(text in line for line in process.stdout)
            process.send_signal(number)
            print(process.stdout.read())
            assert process.wait()

    copy = ("up", "-copy-from", "h1:app", "-ignore-lock")
    interrupt(copy, "Copying app_blobs", signal.SIGKILL)
    assert not site.api.get("/v1/jobs", prefix="big")
    assert "is incomplete and will not be used" in app.cli(*copy)
    assert app.sh("db", checksums) == original

    (volume,) = (v for v in site.api.get("/v1/volumes", type="host") if v["Name"] == "big-blobs--2")
    volumes_dir = site.api.get(f"/v1/volume/host/{volume['ID']}")["HostPath"].rpartition("/")[0]
    with app.started("stack", "export", "../out") as process:
        wait(lambda: list(tmp_path.glob("out.incomplete-*/big-b*")), "the download", every_s=0.01)
        process.terminate()
        assert "Nothing was exported" in process.stdout.read()
    assert not list(tmp_path.glob("out*"))
    wait(lambda: not app.run("ls", f"{volumes_dir}/.captures"), "the staged files to be deleted")

    app.cli("stack", "export", "../out")
    new = Compose(site, tmp_path / "new/big", on_node=False)
    shutil.copy(app.directory / "compose.yaml", new.directory)
    with subprocess.Popen(
        ["sh", "../../out/load.sh"], cwd=new.directory, env=os.environ | site.environment
    ) as loading:
        wait(lambda: "big" in new.run("docker", "volume", "ls"), "the first volume", every_s=0.01)
        loading.terminate()
    assert (loading.returncode, os.listdir(new.directory)) == (1, ["compose.yaml"])
    (tmp_path / "out/big-rows-2.tar.gz").write_bytes(b"damaged")
    assert "missing or damaged" in new.run("sh", "../../out/load.sh", status=1)
    assert "big" not in new.run("docker", "volume", "ls")
    app.cli("down")


def test_only_an_administrator_sees_or_exports_data(site, tmp_path):
    old, app = Compose(site, tmp_path / "host/own", on_node=True), App(site, tmp_path / "own")
    for side in (old, app):
        side.define({"db": service("rows:/rows")}, volumes={"rows": {}})
    old.cli("create")
    rules = 'namespace "*" { policy = "write" }\nnode { policy = "write" }\nhost_volume "*" { policy = "write" }'
    app.write(
        "policy.hcl",
        rules.replace(
            '"write" }',
            '"write"\nvariables { path "*" { capabilities = ["read", "write", "list", "destroy"] } } }',
            1,
        ),
    )
    app.cli("acl", "policy", "apply", "writer", "policy.hcl")
    created = app.cli("acl", "token", "create", "-policy", "writer", "-json")
    token = {"NOMAD_TOKEN": json.loads(created)["SecretID"]}
    assert "own_rows" not in app.cli("up", "-dry-run", **token)
    assert "management token" in app.cli("up", "-copy-volumes", status=1, **token)
    assert "management token" in app.cli("stack", "export", "../out", status=1, **token)

    local = Compose(site, tmp_path / "local/own", on_node=False)
    shutil.copy(app.directory / "compose.yaml", local.directory)
    local.cli("create")
    assert "`-copy-from local` or `-copy-from h1`" in app.cli("up", "-copy-volumes", status=1)
    assert "on this machine" in app.cli("up", "-dry-run", "-copy-from", "local")
    assert "on this machine" in app.cli("up", "-dry-run", "-copy-volumes", DOCKER_HOST=old.endpoint)
