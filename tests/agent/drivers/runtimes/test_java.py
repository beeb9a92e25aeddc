"""The `java` driver's options and fingerprint."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from nomadpy.agent.drivers.base import DriverError
from nomadpy.agent.drivers.config_schema import decode
from nomadpy.agent.drivers.java import installation
from nomadpy.agent.drivers.java.config import JavaTaskConfig
from nomadpy.agent.drivers.registry import build
from nomadpy.agent.task_checks import config_problems
from nomadpy.runtime.clock import SystemClock
from tests.support.agent import guests
from tests.support.agent.exec_tasks import make_task, open_to_all, run
from tests.support.agent.plain_tasks import log_text


def fake_jdk(home: Path, release: str, monkeypatch) -> None:
    (home / "bin").mkdir(parents=True)
    (home / "bin/java").write_text('#!/bin/sh\necho "$0 $*"\n')
    (home / "bin/java").chmod(0o755)
    (home / "release").write_text(release, newline="")
    monkeypatch.setenv("PATH", f"{home}/bin:{os.environ['PATH']}")


def test_arguments_are_in_nomads_order():
    config = {"class": "Main", "class_path": "local/a", "jar_path": "local/x.jar"}
    config |= {"jvm_options": ["-Xmx32m"], "args": ["one"]}
    assert not list(config_problems("java", config))
    # From the log of Nomad 1.11.3.
    expected = ["-Xmx32m", "-cp", "local/a", "-jar", "local/x.jar", "Main", "one"]
    assert decode(config, JavaTaskConfig).arguments() == expected


def test_a_task_needs_something_to_run():
    assert build({}, SystemClock())["java"].validate({}) == ["jar_path or class is required"]


@pytest.mark.slow
def test_the_attributes_are_what_the_jvm_prints_and_nomad_reports():
    output = subprocess.run(["java", "-version"], capture_output=True, text=True, check=True).stderr
    first, runtime, vm = output.splitlines()[-3:]
    assert installation.attributes() == {
        "driver.java.version": re.search('"(.*)"', first)[1],
        "driver.java.runtime": runtime,
        "driver.java.vm": vm,
    }


def test_a_release_file_may_have_a_bom_and_crlf_but_must_have_a_version(tmp_path, monkeypatch):
    fake_jdk(tmp_path / "a", '\ufeffJAVA_VERSION="21.0.1"\r\n', monkeypatch)
    assert installation.attributes()["driver.java.version"] == "21.0.1"
    fake_jdk(tmp_path / "b", "", monkeypatch)
    with pytest.raises(DriverError, match="`release` file"):
        installation.attributes()


@pytest.mark.real_time
async def test_a_jdk_outside_the_usual_directories_is_mounted(tmp_path, monkeypatch):
    fake_jdk(open_to_all(tmp_path) / "jdk", 'JAVA_VERSION="21"\n', monkeypatch)
    task = make_task(tmp_path, "", config={"class": "Main"})
    assert await run(build({}, SystemClock())["java"], task) == 0
    assert log_text(tmp_path) == f"{tmp_path}/jdk/bin/java Main\n"


@pytest.mark.real_time
@pytest.mark.long
async def test_a_class_gets_its_options_and_arguments(tmp_path):
    config = {"class": "Guest", "class_path": "lib/*", "work_dir": "/local", "args": ["a b", "c"]}
    config["jvm_options"] = [*guests.SMALL_JVM, "-Dgreeting=hi"]
    task = make_task(open_to_all(tmp_path), "", config=config)
    Path(task.paths.local, "lib").mkdir()
    shutil.copy(guests.build_jar(tmp_path), Path(task.paths.local, "lib"))
    assert await run(build({}, SystemClock())["java"], task) == 7
    assert log_text(tmp_path) == "hi a b c\n"
