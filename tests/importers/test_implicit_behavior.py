"""What Marathon, Chronos, Aurora and ECS provide without being asked is provided or reported."""

import json

import pytest

from tests.support.import_samples import imported

DOCKER = {"type": "DOCKER", "docker": {"image": "i"}}
URL = "http://example.org/tool.sh"


def marathon(**app):
    return imported("marathon", json.dumps({"id": "a", "mem": 32, "cmd": "true", **app}))


def test_a_container_gets_marathons_variables_and_its_sandbox():
    note = {"containerPath": "/note", "hostPath": "conf/b", "mode": "RO"}
    result = marathon(
        labels={"my-tier": "front"},
        container={**DOCKER, "volumes": [note]},
        fetch=[{"uri": URL, "destPath": "conf/b"}],
    )
    env, (task,) = result.env(), result.group().tasks
    names = ("RESOURCE_MEM", "LABEL_MY_TIER", "DOCKER_IMAGE")
    assert [env[f"MARATHON_APP_{name}"] for name in names] == ["32.0", "front", "i"]
    assert task.config["volumes"] == [f"local:{env['MESOS_SANDBOX']}", "local/conf/b:/note:ro"]
    (artifact,) = task.artifacts
    assert (artifact.relative_dest, artifact.getter_options) == ("local/conf", {"filename": "b"})
    assert result.report == []


def test_the_mesos_containerizer_starts_in_the_sandbox():
    result = marathon(container={**DOCKER, "type": "MESOS"})
    assert result.group().tasks[0].config["work_dir"] == "/mnt/mesos/sandbox"


@pytest.mark.parametrize(
    ("app", "reason"),
    [
        ({"uris": ["file:///etc/docker.tar.gz"]}, "artifacts.local_paths"),
        ({"cmd": "echo ${MESOS_AGENT_ENDPOINT}"}, "not set: MESOS_AGENT_ENDPOINT"),
        (
            {
                "container": {"docker": {"image": "i", "network": "BRIDGE"}},
                "healthChecks": [{"protocol": "COMMAND", "command": {"value": "curl $HOST"}}],
            },
            "bridge_network_hairpin_mode",
        ),
    ],
)
def test_what_a_node_does_not_provide_is_reported(app, reason):
    (finding,) = marathon(**app).report
    assert reason in finding.reason


def test_chronos_downloads_and_runs_a_command_that_is_a_url():
    job = {"name": "j", "schedule": "R/2020-01-01T00:00:00Z/P1D", "command": URL}
    (task,) = imported("chronos", json.dumps(job)).group().tasks
    assert (task.artifacts[0].getter_source, task.config["args"][-1]) == (URL, "/local/tool.sh")


def test_an_ecs_task_ends_with_its_application_and_not_with_its_log_router():
    router = {"name": "router", "image": "i", "firelensConfiguration": {"type": "fluentbit"}}
    task = {"family": "f", "containerDefinitions": [router, {"name": "app", "image": "i"}]}
    tasks = imported("ecs", json.dumps(task)).group().tasks
    assert [task.name for task in tasks if task.leader] == ["app"]


def test_aurora_tasks_are_concatenated_by_functions_with_any_arguments():
    result = imported(
        "aurora",
        """
def step(name, ram):
  return Task(processes=[Process(name=name, cmdline='{{c}}')], resources=Resources(cpu=1, ram=ram)).bind(c=name)
def make(*tasks, **more):
  return Job(role='r', name='n', task=Tasks.concat(*tasks), **more)
volume = Volume(container_path='/c', host_path='/h', mode=Mode('RO'))
jobs = [make(step('a', 64*MB), step('b', 32*MB), instances=2, container=Mesos(image='{{docker.image[i][1]}}', volumes=[volume]))]
""",
    )
    first, second = result.group().tasks
    assert (result.group().count, first.lifecycle.hook, second.lifecycle) == (2, "prestart", None)
    assert (second.resources.memory_mb, second.config["volumes"]) == (64, ["/h:/c:ro"])
    assert first.config["image"] == "i:1"
    assert first.config["args"] == ["[ -f .thermos_profile ] && . ./.thermos_profile; a"]


def test_an_aurora_volume_with_relative_paths_is_in_the_sandbox():
    text = """
volume = Volume(container_path='in', host_path='conf', mode=Mode('RO'))
container = Mesos(image=DockerImage(name='i', tag='1'), volumes=[volume])
jobs = [Job(role='r', task=SimpleTask('t', 'true'), container=container)]
"""
    (task,) = imported("aurora", text).group().tasks
    assert task.config["volumes"] == ["../alloc/data/conf:/alloc/data/in:ro"]


def test_an_aurora_role_can_be_the_current_user():
    text = "import getpass\njobs = [Job(role=getpass.getuser(), task=SimpleTask('t', 'true'))]"
    assert imported("aurora", text, USER="ann").job().id == "ann-devel-t"
