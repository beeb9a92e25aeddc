"""What a service writes to a mounted file outlives its instances. The tests share two hosts and run in order."""

import contextlib
import signal
from datetime import UTC, datetime

import pytest

from nomadpy.models.allocations.written_file import decode_saved
from nomadpy.models.stacks.variables import saved_path
from tests.support.compose_site import App, Site, service
from tests.support.docker_daemon import PrivateDocker, import_image
from tests.support.lan_hosts import lan
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

VARIABLE = saved_path("shop", "a", "/app.conf")
WRITES_ON_EXIT = "cp /app.conf /first; trap 'printf . >> /app.conf; exit' TERM; sleep 3600 & wait"


@pytest.fixture(scope="module")
def app(tmp_path_factory):
    home = tmp_path_factory.mktemp("files")
    (home / "password").write_text("password")
    (home / "backups").mkdir()
    backups = f'repository = "{home}/backups"\npassword_file = "{home}/password"'
    with contextlib.ExitStack() as cleanup:
        daemons = [PrivateDocker() for _ in range(2)]
        for daemon in daemons:
            cleanup.callback(daemon.remove)
        add_host = cleanup.enter_context(lan())
        hosts = [add_host("h1", 11), add_host("h2", 12)]
        for host, daemon in zip(hosts, daemons, strict=True):
            daemon.start()
            import_image(daemon.socket)
            host.configure(
                f'plugin "docker" {{\nconfig {{\nendpoint = "{daemon.endpoint}"\n}}\n}}\n'
                f"client {{\nvolume_backups {{\n{backups}\n}}\n}}\n"
            )
        hosts[0].init()
        app = App(Site(hosts[0], daemons[0], daemons[0]), home / "shop")
        writer = service("./app.conf:/app.conf", command=["sh", "-c", WRITES_ON_EXIT])
        app.define({"a": writer, "b": service("data:/data")}, volumes={"data": None})
        app.write("app.conf", "0")
        app.cli("up")
        hosts[1].join(hosts[0], "-node", "h2")
        app.second_host = hosts[1]
        yield app


def sh(app, script, index=0):
    return app.cli("alloc", "exec", "-t=false", app.allocations("a")[index], "sh", "-c", script)


def saved(app):
    return decode_saved(VARIABLE, app.site.api.get(f"/v1/var/{VARIABLE}")["Items"]).content.decode()


@contextlib.contextmanager
def replaced(app, suffix="."):
    """Write just before the block, and check what the next instance finds when it starts."""
    before, content = app.allocations("a"), sh(app, "printf + >> /app.conf; cat /app.conf")
    yield content
    wait(lambda: app.allocations("a") not in ([], before), "a new instance", seconds=240)
    assert sh(app, "cat /first") == content + suffix


def test_it_survives_a_reschedule_and_a_stop(app):
    with replaced(app):
        app.cli("alloc", "stop", "-detach", app.allocations("a")[0])
    with replaced(app) as content:
        app.cli("job", "stop", "-detach", "shop-a")
        wait(lambda: saved(app) == f"{content}.", "the last write")
        app.cli("job", "start", "shop-a")


def test_replicas_share_it(app):
    app.cli("stack", "scale", "shop", "a=2")
    content = sh(app, "printf 2 >> /app.conf; cat /app.conf", index=1)
    assert content == "0+.+.2"
    app.cli("job", "scale", "-detach", "shop-a", "1")
    wait(lambda: sh(app, "cat /app.conf") == f"{content}.", "the other instance's writes")


def test_a_preview_has_its_own_file_and_takes_it_along_when_it_is_removed(app):
    def paths():
        return [row["Path"] for row in app.site.api.get("/v1/vars") if "~files/" in row["Path"]]

    before = saved(app)
    app.cli("up", "-preview", "x", "a")
    [job] = app.site.api.get("/v1/jobs", prefix="shop-x")
    [alloc] = app.site.host.running(job["ID"])
    script = "printf x >> /app.conf; cat /app.conf"
    assert app.cli("alloc", "exec", "-t=false", alloc["ID"], "sh", "-c", script) == "0x"
    wait(lambda: len(paths()) == 2, "the preview's file")
    app.cli("down", "-preview", "x")
    wait(lambda: paths() == [VARIABLE], "its deletion", seconds=120)
    assert saved(app) == before


def test_it_survives_a_drain_and_a_lost_host(app):
    for _ in range(2):
        [alloc] = app.site.host.running("shop-a")
        with replaced(app):
            app.cli("node", "drain", "-enable", "-yes", "-detach", alloc["NodeID"])
        app.cli("node", "drain", "-disable", "-yes", alloc["NodeID"])
        if alloc["NodeName"] == "h1":
            break
    with replaced(app, "") as content:
        wait(lambda: saved(app) == content, "the periodic save")
        app.second_host.stop(signal.SIGKILL)


def test_a_snapshot_of_the_state_brings_it_back(app):
    with replaced(app, "") as content:
        wait(lambda: saved(app) == content, "the periodic save")
        app.cli("operator", "snapshot", "save", "../state.snap")
        app.cli("job", "stop", "-detach", "shop-a")
        wait(lambda: saved(app) != content, "the last write")
        app.cli("var", "purge", VARIABLE)
        app.cli("operator", "snapshot", "restore", "../state.snap")


def restore(app, status=0):
    now = f"{datetime.now(UTC):%FT%TZ}"
    return app.cli("backup", "restore", "-yes", "-to", now, "shop", status=status)


def test_a_restore_of_the_stack_keeps_it(app):
    app.cli("volume", "backup", "create", "shop-data")
    with replaced(app):
        assert "keeps its current content" in restore(app)


def test_a_large_file_raises_an_alert_and_is_guarded_until_it_moves_with_its_last_write(app):
    sh(app, "busybox yes | busybox head -c 600000 > /app.conf")
    wait(lambda: "exceeds 512 KiB" in str(app.site.api.get("/v1/alerts")), "the alert", seconds=120)
    assert "is not saved" in restore(app, status=1)
    assert "is not saved" in app.cli("stack", "scale", "shop", "a=0", status=1)
    assert "wrote to /app.conf" in app.cli("down", status=1)
    with app.started("up") as interrupted:
        next(line for line in interrupted.stdout if "Stopping shop-a" in line)
        wait(lambda: not app.allocations("a"), "the stop")
        interrupted.send_signal(signal.SIGINT)
        print(interrupted.communicate()[0])
    app.cli("up")
    assert sh(app, "busybox wc -c < /first").strip() == "600001"
    assert not app.site.api.get("/v1/vars", prefix=VARIABLE)


def test_a_host_path_names_its_grant_only_while_that_is_missing(app, tmp_path):
    dash, access = App(app.site, tmp_path / "dash"), f"path={tmp_path}"
    dash.define({"a": service(f"{tmp_path}:/host")})
    dash.cli("stack", "grant", "dash", f"{access}:ro")
    assert "add :ro to the mount" in dash.cli("up", status=1)
    dash.cli("stack", "grant", "dash", access)
    printed = dash.cli("up")
    assert "needs a grant" not in printed
    assert 'empty volume "dash-host-paths"' in printed
    before = dash.allocations("a")
    dash.cli("stack", "revoke", "dash")
    wait(lambda: f"stack grant` for {access}" in dash.cli("stack", "ps", "dash"), "the reason")
    assert not dash.allocations("a")
    dash.cli("stack", "grant", "dash", access)
    dash.cli("up")
    assert dash.allocations("a") == before
