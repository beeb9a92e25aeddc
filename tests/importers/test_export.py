"""Exported jobs round-trip through import, and the report lists what is lost."""

from pathlib import Path
from typing import Any

import pytest
import yaml

from nomadpy.cli.main import main
from nomadpy.importers.export.registry import export
from nomadpy.models.nodes.node import UNLIMITED_MEMORY
from nomadpy.runtime.errors import InvalidRequestError
from tests.support.import_samples import SAMPLES, Imported, imported, sample


def command_of(config: dict[str, Any]) -> tuple[list[str] | None, int]:
    """The entrypoint and the number of arguments. After an empty entrypoint, the arguments are the program."""
    entrypoint, args = config.get("entrypoint"), config.get("args", [])
    return (args, 0) if entrypoint == [""] else (entrypoint, len(args))


def summarize(result: Imported, *, with_memory: bool = True) -> list[str]:
    """Summarize the commands, counts and resources."""
    jobs = [result.job(at) for at in range(len(result.stack.jobs))]
    return sorted(
        f"{job.type} {group.count} {task.resources.cpu} {with_memory and task.resources.memory_mb} {task.user} "
        f"{task.config.get('image')} {max(0, task.config.get('memory_hard_limit', 0))} "
        f"{command_of(task.config)} {[mount.destination for mount in task.volume_mounts or ()]}"
        for job in jobs
        for group in job.task_groups
        for task in group.tasks
        if task.lifecycle is None
    )


@pytest.mark.parametrize("target", ["compose", "kubernetes"])
@pytest.mark.parametrize(
    "name", [sample for sample in SAMPLES if sample.startswith(("compose", "kubernetes"))]
)
def test_sample_round_trips(name: str, target: str) -> None:
    before = sample(name)
    text, _ = export(target, [job.job for job in before.stack.jobs])
    # Compose has no way to say that a container's memory is unlimited.
    is_unlimited = target == "compose" and any(
        UNLIMITED_MEMORY in job.text for job in before.stack.jobs
    )
    after = imported(target, text)
    assert summarize(after, with_memory=not is_unlimited) == summarize(
        before, with_memory=not is_unlimited
    )


@pytest.mark.parametrize("target", ["compose", "kubernetes"])
def test_report_lists_unexported_non_default_fields(target: str) -> None:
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
    paths = {row.path.removeprefix("TaskGroups[0].") for row in report}
    assert paths == {"Priority", "Tasks[0].Config.auth", "Tasks[0].Env.A", "Tasks[1]"}
    assert "s3cret" not in f"{text}{report}"
    assert "'1e3'" in text


def test_unsupported_job_is_rejected() -> None:
    for name, message in (
        ("chronos/docker.json", "standard five-field cron"),
        ("chronos/repeat.json", "no image"),
    ):
        with pytest.raises(InvalidRequestError, match=message):
            export("k8s", [sample(name).stack.jobs[0].job])


def test_a_job_file_is_exported_without_a_cluster(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["export", "k8s", str(Path(__file__).parents[2] / "docs/examples/web.hcl")]) == 0
    deployment = next(yaml.safe_load_all(capsys.readouterr().out))
    assert (deployment["kind"], deployment["spec"]["replicas"]) == ("Deployment", 2)


def exported(target: str, result: Imported) -> tuple[list[Any], str]:
    """The documents and the report."""
    text, report = export(target, [job.job for job in result.stack.jobs])
    return list(yaml.safe_load_all(text)), str(report)


def test_names_and_ports_that_tasks_call_are_kept_or_reported() -> None:
    result = imported(
        "compose",
        "services: {api: {image: i, ports: ['8080:80'], container_name: my_api}, front: {image: i}}",
    )
    objects, report = exported("kubernetes", result)
    assert next(obj["spec"] for obj in objects if obj["metadata"]["name"] == "api") == {
        "selector": {"app.kubernetes.io/name": "s-api"},
        "ports": [{"name": "p80", "port": 80, "targetPort": 80}],
    }
    assert "cannot reach my_api:80, s_api:80, tasks.api:80" in report
    (project,), report = exported("compose", result)
    assert "my_api" in project["services"]["api"]["networks"]["default"]["aliases"]
    assert "cannot reach" not in report
    assert "cannot reach api:80" in str(export("compose", [result.stack.jobs[1].job])[1])


def test_a_mapped_port_is_lost_in_compose_only() -> None:
    result = sample("kubernetes/web.yaml")
    assert "site:80" in exported("compose", result)[1]
    assert "cannot reach" not in exported("kubernetes", result)[1]


@pytest.mark.parametrize(("command", "words"), [("run it", ["run", "it"]), ("", None)])
def test_empty_entrypoint_is_not_exported_as_a_pod_command(
    command: str, words: list[str] | None
) -> None:
    text = f"services: {{a: {{image: i, entrypoint: '', command: '{command}'}}}}"
    (deployment,), report = exported("kubernetes", imported("compose", text))
    (container,) = deployment["spec"]["template"]["spec"]["containers"]
    assert (container.get("command"), container.get("args")) == (words, None)
    assert ("entrypoint" in report) == (not command)


def test_two_volumes_are_not_exported_as_one() -> None:
    text = "services: {a: {image: i, volumes: [a_b:/x, a-b:/y]}}\nvolumes: {a_b: {external: true}, a-b: {external: true}}"
    result = imported("compose", text)
    with pytest.raises(InvalidRequestError, match='both become the volume "a-b"'):
        exported("kubernetes", result)


@pytest.mark.parametrize("ordered", [False, True])
def test_prestart_tasks_that_ran_side_by_side_are_reported(ordered: bool) -> None:
    task = {"Driver": "docker", "Config": {"image": "i"}}
    early = {**task, "Lifecycle": {"Hook": "prestart"}}
    meta = {"nomadpy_start_after": "a"} if ordered else None
    tasks = [{**early, "Name": "a"}, {**early, "Name": "b", "Meta": meta}, {**task, "Name": "c"}]
    group = {"Name": "g", "Networks": [{"Mode": "bridge"}], "Tasks": tasks}
    _, report = export("kubernetes", [{"ID": "j", "TaskGroups": [group]}])
    assert [row.path for row in report] == ([] if ordered else ["TaskGroups[0].Tasks[1].Lifecycle"])
