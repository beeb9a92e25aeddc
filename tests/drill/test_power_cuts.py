"""A command is killed while the host that it works on loses power. Running it again must finish the job."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest
from jepsen_style.fixtures.postgres import base_image_archive
from jepsen_style.lab.lan import GATEWAY

from nomadpy.demo.client import until
from tests.support.compose_site import service
from tests.support.drill.postgres_site import Team
from tests.support.s3_servers import s3_server
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

FILES = 20_000
DOCKERFILE = f"""FROM scratch
COPY busybox /bin/
RUN ["/bin/busybox", "--install", "-s", "/bin"]
RUN mkdir /data && for n in $(seq {FILES}); do echo $n >/data/$n; done
"""
VOLUMES = "/var/lib/nomadpy/host_volumes"


@pytest.fixture(scope="module")
def team(_site):
    # Downloads must precede the private network.
    base_image_archive()
    return Team(_site.build_empty(), {})


@pytest.fixture
def s3(team):
    with s3_server(host=GATEWAY) as server:
        yield server


def cut_power(site, arguments, find_host):
    """Start a command. As soon as `find_host` returns a host, kill the command and reboot that host."""
    script = f". /etc/nomadpy/admin.env; cd ledger; echo $$ >/run/cli.pid; exec nomadpy {arguments}"
    with ThreadPoolExecutor() as pool:
        command = pool.submit(site.type_in, site.console, script, fails=True)
        host = until(
            lambda: command.done() or find_host(), seconds=590, what="the cut", every_s=0.05
        )
        assert not command.done(), command.result()
        host.power_off()
        if host is not site.console:
            site.console.run("kill -KILL $(cat /run/cli.pid)")
        command.result()
    host.power_on()
    wait(lambda: site.get("/v1/status/leader"), "a leader")


def host_with(site, pattern):
    hosts = site.running_hosts()
    return next((host for host in hosts if any(host.path(VOLUMES).glob(f"*/{pattern}"))), None)


def leave_volume_pending(site):
    """Cut the power between the servers' record of a volume and its creation, which is too brief to hit in `up`."""
    node = next(node["ID"] for node in site.get("/v1/nodes") if node["Name"] == "storage")
    (site.project / "volume.hcl").write_text(
        f'type = "host"\nname = "ledger-data"\nplugin_id = "mkdir"\nnode_id = "{node}"\n'
        'capability {\naccess_mode = "single-node-writer"\nattachment_mode = "file-system"\n}'
    )
    site.make_leader(site.console)
    site.storage.run("systemctl kill --kill-whom=main -s STOP nomadpy")
    cut_power(
        site,
        "volume create volume.hcl",
        lambda: site.get("/v1/volumes", type="host") and site.storage,
    )
    site.wait_for_cluster()
    assert [volume["State"] for volume in site.get("/v1/volumes", type="host")] == ["pending"]


def test_up_a_rollback_and_a_volume_recovery(team, s3):
    site = team.site

    def define(version):
        placement = {"placement": {"constraints": ["node.hostname != console"]}}
        app = service("data:/data", build=".", environment={"V": version}, deploy=placement)
        compose = {"services": {"app": app}, "volumes": {"data": {}}}
        (site.project / "compose.yaml").write_text(json.dumps(compose))

    def sh(script):
        wait(lambda: site.health("ledger-app")["State"] == "healthy", "the application")
        return site.nomadpy(f"alloc exec -job ledger-app sh -c '{script}'").split()

    (site.project / "Dockerfile").write_text(DOCKERFILE)
    site.console.run('cp "$(command -v busybox)" ledger')
    define("old")
    leave_volume_pending(site)
    cut_power(site, "up", lambda: host_with(site, "1"))
    site.wait_for_cluster()
    site.nomadpy("up")
    assert sh("cat /data/* | wc -l; echo kept | dd of=/data/row conv=fsync 2>/dev/null") == [
        str(FILES)
    ]

    for version in ("good", "bad"):
        define(version)
        site.nomadpy("up")
    home, read = host_with(site, "row"), "echo $V; cat /data/row; cat /data/[0-9]* | wc -l"
    cut_power(site, "stack rollback ledger", lambda: not site.running("ledger-app") and home)
    site.wait_for_cluster()
    site.nomadpy("stack rollback ledger")
    assert sh(read) == ["good", "kept", str(FILES)]

    site.nomadpy(s3.volume_backups_command())
    (volume,) = site.get("/v1/volumes", type="host")
    node = volume["NodeID"]
    wait(lambda: "restic" in str(site.get(f"/v1/node/{node}")["Attributes"]), "the settings")
    site.nomadpy("volume backup create ledger-data")
    site.make_leader(site.console)
    home.power_off()
    wait(lambda: site.get(f"/v1/node/{node}")["Status"] != "ready", "the node to be down")
    recover = "volume recover -force -yes ledger-data"
    cut_power(site, recover, lambda: host_with(site, ".nomadpy-restore/*/1"))
    site.nomadpy(recover)
    assert sh(f"{read}; ls -A /data | grep nomadpy; true") == ["good", "kept", str(FILES)]
    home.power_on()
    site.wait_for_cluster()


def test_a_postgres_restore(team):
    site = team.site
    team.register_shared_volume()
    team.run("postgres create -members 1 -memory 2048 -backup volume:shared db")
    restore = (
        f"postgres restore -namespace shop -members 3 -to '{team.drop_table('orders')}' db copy"
    )
    cut_power(site, restore, lambda: host_with(site, "staging/base/1/*"))
    site.wait_for_cluster()
    site.nomadpy(restore)
    assert team.rows("orders", "copy") == list(range(1, 1001))
    # Patroni rejects the second one unless the first has waited for a synchronous replica.
    team.run("postgres switchover copy && nomadpy postgres switchover copy")
    assert "sync replica" in team.run("postgres status copy")
