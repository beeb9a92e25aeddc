"""Template paths, file ownership, wait times and change modes."""

import os
from pathlib import Path

import pytest

from nomadpy.agent.alloc_dir.task_dir import HostDirectories
from nomadpy.agent.drivers.base import TaskPaths
from nomadpy.agent.template.changes import Reaction, reaction
from nomadpy.agent.template.definitions import Definition, owner, wait_of
from nomadpy.agent.template.messages import Source
from nomadpy.agent.template.paths import Place, place, through_alloc_mount
from nomadpy.agent.template.settings import TemplateSettings, Wait
from nomadpy.models.jobs.task_blocks import ChangeScript, Template, WaitConfig

SECOND = 1_000_000_000
TOP = "/var/allocs/1"
PATHS = TaskPaths(
    alloc=f"{TOP}/alloc",
    task=f"{TOP}/web",
    local=f"{TOP}/web/local",
    secrets=f"{TOP}/web/secrets",
    logs=f"{TOP}/alloc/logs",
)


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("local/x", ("web", "local/x")),
        ("/secrets//x", ("web", "secrets/x")),
        ("/alloc/data/x", ("alloc", "data/x")),
        (f"{TOP}/alloc/x", ("alloc", "x")),
        (f"{TOP}/web/local/x", ("web", "local/x")),
        ("/etc/passwd", ("web", "etc/passwd")),
        ("local/../../alloc/x", ("alloc", "x")),
        (f"{TOP}/web/../other/secrets/x", None),
        (f"{TOP}/other/x", ("web", "var/allocs/1/other/x")),
        ("../other/x", None),
        ("../../../etc/passwd", None),
        ("/alloc/../other/x", None),
        ("local/..", None),
        ("..", None),
        ("", None),
        ("local/a\0b", None),
    ],
)
def test_paths_resolve_only_inside_the_task_directories(
    path: str, expected: tuple[str, str] | None
) -> None:
    resolved = place(path, "web", PATHS)
    assert resolved == (None if expected is None else Place(folder=expected[0], name=expected[1]))


def test_the_file_owner_defaults_to_the_task_user() -> None:
    assert owner("nobody", None, None) == "nobody"
    assert owner("nobody", -1, -1) == "nobody"
    assert owner("nobody", 1000, None) == "1000"
    assert owner("nobody", None, 50) == "nobody:50"
    assert owner("", 1000, 50) == "1000:50"


@pytest.mark.real_time
@pytest.mark.failif(os.geteuid() != 0, reason="chown needs root")
async def test_file_ownership_is_applied(tmp_path: Path) -> None:
    directories = HostDirectories(tmp_path, mount_secrets=False)
    await directories.build("a", "web", "")
    await directories.write("a", "web", "local/x", b"", mode=0o640, user=owner("root", None, 50))
    info = (tmp_path / "a/web/local/x").stat()
    assert (info.st_uid, info.st_gid, info.st_mode & 0o777) == (0, 50, 0o640)


def test_template_wait_is_clamped_to_the_operators_bounds() -> None:
    settings = TemplateSettings(bounds=Wait(least_s=2.0, most_s=60.0))
    assert wait_of(Template(), settings) == Wait(least_s=5.0, most_s=240.0)

    def effective_wait(min_s: int, max_s: int) -> Wait:
        wait = WaitConfig(min=min_s * SECOND, max=max_s * SECOND)
        return wait_of(Template(wait=wait), settings)

    assert effective_wait(10, 20) == Wait(least_s=10.0, most_s=20.0)
    assert effective_wait(0, 100) == Wait(least_s=2.0, most_s=60.0)


def test_restarts_signals_and_scripts_are_deduplicated() -> None:
    def make_definition(mode: str, splay_s: float = 1.0, signal: str = "") -> Definition:
        return Definition(
            name="x",
            source=Source(text=""),
            target=Place(folder="web", name="x"),
            mode=0o644,
            user="",
            wait=Wait(),
            splay_s=splay_s,
            change_mode=mode,
            change_signal=signal,
            script=ChangeScript(command="/reload") if mode == "script" else None,
        )

    notifying = [
        make_definition("signal", signal="SIGHUP"),
        make_definition("signal", 3.0, "SIGHUP"),
        make_definition("script"),
    ]
    assert reaction([make_definition("noop", 9.0)]) == Reaction()
    assert reaction([*notifying, make_definition("restart")]) == Reaction(restart=True, splay_s=3.0)
    result = reaction([*notifying, make_definition("script")])
    assert (result.signals, len(result.scripts), result.restart) == (["SIGHUP"], 1, False)


@pytest.mark.parametrize("path", ["alloc/x", "./alloc//x", f"{TOP}/web/local/../alloc/x"])
def test_alloc_is_the_shared_directory_only_where_the_driver_mounts_it_there(path: str) -> None:
    assert through_alloc_mount(path, "exec", PATHS) == f"{TOP}/alloc/x"
    assert through_alloc_mount(path, "docker", PATHS) == path
    assert (
        place(through_alloc_mount(f"{path}/../../../other/x", "exec", PATHS), "web", PATHS) is None
    )
