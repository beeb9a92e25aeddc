"""The same random edits, applied on Docker Compose and on nomadpy, lose no data that Compose keeps.

After each step, every instance writes a new row to each of its directories. Every row that Compose still has after the
next step must also be in the corresponding instance on nomadpy. NOMADPY_COMPOSE_SEEDS="4 5" selects other seeds.

Mistakes are made only on nomadpy. After each, and before anything is deployed again, the same comparison must hold.
"""

import os
import random
import shutil

import pytest

from tests.support.compose_site import App, compose_site, service
from tests.support.docker_daemon import IMAGE
from tests.support.partners import partner

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

SEEDS = [int(seed) for seed in os.environ.get("NOMADPY_COMPOSE_SEEDS", "1 2").split()]
EDITS = ("code", "environment", "config", "file", "file", "clear", "volume", "volume", "volume", "scale", "scale", "down", "down -v", "nothing")  # fmt: skip
MISTAKES = ("clone", "no file", "no flag", "other volume", "rename", "concurrent", "killed")
ENV_FILE = ("--env-file", "prod.env")
DIRECTORIES = ("empty", "small", "large")
MOUNTS = (*(f"./{name}:/mnt/{name}" for name in DIRECTORIES), "named:/mnt/named", "/mnt/anonymous")


@pytest.fixture(scope="module")
def compose_program():
    return partner("docker-compose")


@pytest.fixture(scope="module")
def site(compose_program):
    with compose_site() as running:
        yield running


class ComposeApp(App):
    def cli(self, *words):
        options = ("--detach", "--build") if "up" in words else ()
        return self.run(partner("docker-compose"), *words, *options)

    def sh(self, name, script, index=0):
        return self.run(
            "docker", "exec", f"{self.name}-{name}-{index + 1}", "sh", "-c", script
        ).strip()


class ProjectPair:
    """One project in two directories, so that neither side sees the other's writes."""

    def __init__(self, site, directory, seed):
        self.random, self.step, self.compared = random.Random(seed), 0, 0
        self.apps = (
            ComposeApp(site, directory / f"docker{seed}"),
            App(site, directory / f"ours{seed}"),
        )
        self.services = {
            name: service("./app.conf:/app.conf:ro", *mounts, build="image", scale=1)
            for name, mounts in (("a", MOUNTS), ("b", self.random.sample(MOUNTS, 2)))
        }
        for definition in self.services.values():
            definition["volumes"].append("${DATA:-development}:/mnt/database")
            definition["environment"] = {"PASSWORD": "${PASSWORD}"}
        self.write("prod.env", "PASSWORD=secret\nDATA=production\n")
        self.write("image/Dockerfile", f"FROM {IMAGE}\nCOPY code /\nVOLUME /mnt/image\n")
        for name in ("image/code", "app.conf", "small/local", "small/row-seed"):
            self.write(name, "0\n")
        self.write("large/local", "\0" * 100_000)

    def write(self, name, content):
        for app in self.apps:
            app.write(name, content)

    def edit(self, kind):
        chosen = self.services[self.random.choice("ab")]
        directory = self.random.choice(DIRECTORIES)
        if kind in ("code", "config"):
            self.write("image/code" if kind == "code" else "app.conf", f"{self.step}\n")
        elif kind == "environment":
            chosen["environment"]["STEP"] = str(self.step)
        elif kind == "file":
            self.write(f"{directory}/local", self.random.choice(("text", "\0", "x" * 50_000)))
        elif kind == "clear":
            for app in self.apps:
                (app.directory / directory / "local").unlink(missing_ok=True)
        elif kind == "volume":
            chosen["volumes"] = sorted(set(chosen["volumes"]) ^ {self.random.choice(MOUNTS)})
        elif kind == "scale":
            chosen["scale"] = self.random.choice([n for n in (1, 2, 3) if n != chosen["scale"]])
        elif kind.startswith("down"):
            self.cli(*kind.split())

    def define(self, app, services):
        app.define(services, volumes={"named": {}, "production": {}, "development": {}})

    def cli(self, *words):
        for app in self.apps:
            self.define(app, self.services)
        self.apps[0].cli(*ENV_FILE, *words)
        self.apps[1].cli(*words, *ENV_FILE)

    def make_mistake(self, kind):
        """Deploy from a faulty copy of the project. `up` must fail and name the cause."""
        app = self.apps[1]
        clone = App(app.site, app.directory.parent / f"clone{self.step}" / app.name)
        shutil.copytree(app.directory, clone.directory, dirs_exist_ok=True)
        services, flags, cause = dict(self.services), ENV_FILE, "PASSWORD"
        if self.random.random() < 0.5:
            services["unrelated"] = service("/cache")
        if kind == "clone":
            shutil.rmtree(clone.directory / "small")
            (clone.directory / "prod.env").unlink()
            flags = ()
        elif kind == "no flag":
            flags = ()
        elif kind == "no file":
            cause = self.random.choice(("app.conf", "app.conf", "prod.env"))
            (clone.directory / cause).unlink()
        elif kind == "other volume":
            clone.write("prod.env", "PASSWORD=secret\nDATA=development\n")
            cause = f'{app.name}-production" from /mnt/database'
        else:
            services["renamed"], cause = services.pop(self.random.choice("ab")), "-prune"
        self.define(clone, services)
        assert cause in clone.cli("up", *flags, status=1).rpartition("No changes were made")[2]
        if kind == "clone":
            self.define(clone, self.services)
            clone.cli("up", "-keep-missing")

    def overlap_deployments(self, kill):
        """Deploy new code while another `up` of it is under way, or has just been killed."""
        self.edit("code")
        self.apps[0].cli(*ENV_FILE, "up")
        stage = self.random.choice(("Building", "Plan for", "Registered"))
        with self.apps[1].started("up", *ENV_FILE) as first:
            assert any(stage in line for line in first.stdout)
            if kill:
                first.kill()
            self.apps[1].cli("up", *ENV_FILE)
            assert kill or first.wait(300) == 0

    def lost_rows(self, deploy=True):
        """Deploy, compare, and write the next rows."""
        if deploy:
            self.cli("up")
        self.step += 1
        lost = set()
        for name, definition in self.services.items():
            for index in range(definition["scale"]):
                row = f"row-{self.step}-{name}{index}"
                script = (
                    "echo $(cat /code /app.conf) $STEP $PASSWORD; grep -sH . /mnt/*/row-*; "
                    f"for path in /mnt/*; do echo {row} > $path/{row}; done"
                )
                theirs, ours = (app.sh(name, script, index).splitlines() for app in self.apps)
                assert ours[0] == theirs[0], "the code, configuration or environment differs"
                self.compared += len(theirs) - 1
                lost |= set(theirs) - set(ours)
        return lost


@pytest.mark.parametrize("seed", SEEDS)
def test_no_edit_loses_data_that_compose_keeps(site, tmp_path, seed):
    twins = ProjectPair(site, tmp_path, seed)
    edits = twins.random.sample(EDITS + MISTAKES, len(EDITS + MISTAKES))
    try:
        assert not twins.lost_rows()
        for number, kind in enumerate(edits, 1):
            if kind in EDITS:
                twins.edit(kind)
            elif kind in ("concurrent", "killed"):
                twins.overlap_deployments(kill=kind == "killed")
            else:
                twins.make_mistake(kind)
            assert not twins.lost_rows(deploy=kind in EDITS), f"after {edits[:number]}"
        print(f"Seed {seed} compared {twins.compared} rows")
    finally:
        twins.cli("down", "-v")


def test_the_comparison_notices_a_lost_volume(site, tmp_path):
    twins = ProjectPair(site, tmp_path, 0)
    assert not twins.lost_rows()
    twins.apps[1].cli("down", "-v")
    assert {row.split("/")[2] for row in twins.lost_rows()} == {
        "named",
        "anonymous",
        "image",
        "database",
    }
    twins.cli("down", "-v")


def test_a_compose_projects_volumes_are_offered_and_copied_once(site, tmp_path):
    compose, app = ComposeApp(site, tmp_path / "docker/moved"), App(site, tmp_path / "moved")
    for side in (compose, app):
        side.define({"a": service("rows:/rows", "/own", scale=2)}, volumes={"rows": {}})
    compose.cli("up")
    compose.sh("a", "echo old > /rows/row; chown -R 70:70 /rows; chmod 700 /rows")
    compose.sh("a", "echo second > /own/row", index=1)
    assert "Docker volumes on this machine: moved_rows" in app.cli("up")
    assert "docker compose stop" in app.cli("up", "-copy-volumes", status=1)
    compose.cli("stop")
    app.cli("up", "-copy-volumes")
    script = "cat /rows/row /own/row; stat -c '%u %a' /rows; echo new > /rows/row"
    assert app.sh("a", script, index=1) == "old\nsecond\n70 700"
    assert "moved-a: unchanged" in app.cli("up", "-copy-volumes")
    assert app.sh("a", "cat /rows/row; ls /own") == "new"
    app.cli("down", "-v")
    assert app.volumes() == []
