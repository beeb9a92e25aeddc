"""The same random edits, applied on Docker Compose and on nomadpy, lose no data that Compose keeps.

After each step, every instance writes a new row to each of its directories. Every row that Compose still has after the
next step must also be in the corresponding instance on nomadpy. NOMADPY_COMPOSE_SEEDS="4 5" selects other seeds.
"""

import os
import random

import pytest

from tests.support.compose_site import App, compose_site, service
from tests.support.docker_daemon import IMAGE
from tests.support.partners import partner

pytestmark = [pytest.mark.real_time, pytest.mark.slow, pytest.mark.long]

SEEDS = [int(seed) for seed in os.environ.get("NOMADPY_COMPOSE_SEEDS", "1 2").split()]
EDITS = ("code", "environment", "config", "file", "file", "clear", "volume", "volume", "volume", "scale", "scale", "down", "down -v", "nothing")  # fmt: skip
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
        options = ("--detach", "--build") if words[0] == "up" else ()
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
            chosen["environment"] = {"STEP": str(self.step)}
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

    def cli(self, *words):
        for app in self.apps:
            app.define(self.services, volumes={"named": {}})
            app.cli(*words)

    def lost_rows(self):
        """Deploy, compare, and write the next rows."""
        self.cli("up")
        self.step += 1
        lost = set()
        for name, definition in self.services.items():
            for index in range(definition["scale"]):
                row = f"row-{self.step}-{name}{index}"
                script = (
                    "echo $(cat /code /app.conf) $STEP; grep -sH . /mnt/*/row-*; "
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
    edits = twins.random.sample(EDITS, len(EDITS))
    try:
        assert not twins.lost_rows()
        for number, kind in enumerate(edits, 1):
            twins.edit(kind)
            assert not twins.lost_rows(), f"after {edits[:number]}"
        print(f"Seed {seed} compared {twins.compared} rows")
    finally:
        twins.cli("down", "-v")


def test_the_comparison_notices_a_lost_volume(site, tmp_path):
    twins = ProjectPair(site, tmp_path, 0)
    assert not twins.lost_rows()
    twins.apps[1].cli("down", "-v")
    assert {row.split("/")[2] for row in twins.lost_rows()} == {"named", "anonymous", "image"}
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
