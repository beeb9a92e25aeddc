"""Exported jobs say the same when they are imported again, and the report names the rest."""

from __future__ import annotations

from pathlib import Path

import pytest
import yaml
from import_samples import SAMPLES, Imported, imported, sample

from nomadpy.cli.main import main
from nomadpy.errors import InvalidRequestError
from nomadpy.importers.export.registry import export


def essence(found: Imported) -> list[str]:
    """What runs, how often and with how much."""
    jobs = [found.job(at) for at in range(len(found.stack.jobs))]
    return sorted(
        f"{job.type} {group.count} {task.resources.cpu} {task.resources.memory_mb} {task.user} "
        f"{[task.config.get(key) for key in ('image', 'entrypoint', 'memory_hard_limit')]} "
        f"{len(task.config.get('args', ()))} {[one.destination for one in task.volume_mounts or ()]}"
        for job in jobs
        for group in job.task_groups
        for task in group.tasks
        if task.lifecycle is None
    )


@pytest.mark.parametrize("target", ["compose", "kubernetes"])
@pytest.mark.parametrize(
    "name", [one for one in SAMPLES if one.startswith(("compose", "kubernetes"))]
)
def test_a_sample_survives_the_way_out_and_back(name: str, target: str) -> None:
    before = sample(name)
    text, _ = export(target, [one.job for one in before.stack.jobs])
    assert essence(imported(target, text)) == essence(before)


@pytest.mark.parametrize("target", ["compose", "kubernetes"])
def test_the_report_names_what_differs_from_defaults_and_is_not_written(target: str) -> None:
    config = {"image": "i", "auth": {"password": "s3cret"}}
    task = {
        "Name": "t",
        "Driver": "docker",
        "Config": config,
        "Env": {"A": "${meta.rack}", "B": "1e3"},
    }
    group = {
        "Name": "g",
        "Networks": [{"Mode": "bridge"}],
        "Tasks": [task, {"Name": "u", "Driver": "exec"}],
    }
    text, report = export(target, [{"ID": "j", "Priority": 80, "TaskGroups": [group]}])
    paths = {one.path.removeprefix("TaskGroups[0].") for one in report}
    assert paths == {"Priority", "Tasks[0].Config.auth", "Tasks[0].Env.A", "Tasks[1]"}
    assert "s3cret" not in f"{text}{report}"
    assert "'1e3'" in text


def test_what_cannot_run_there_is_refused() -> None:
    for name, message in (
        ("chronos/docker.json", "five plain fields"),
        ("chronos/repeat.json", "no image"),
    ):
        with pytest.raises(InvalidRequestError, match=message):
            export("k8s", [sample(name).stack.jobs[0].job])


def test_a_job_file_is_exported_without_a_cluster(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["export", "k8s", str(Path(__file__).parents[2] / "docs/examples/web.hcl")]) == 0
    deployment = next(yaml.safe_load_all(capsys.readouterr().out))
    assert (deployment["kind"], deployment["spec"]["replicas"]) == ("Deployment", 2)
