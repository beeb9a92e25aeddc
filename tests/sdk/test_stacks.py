"""The SDK deploys stacks on a dev agent, with the same releases and guards as the CLI."""

import asyncio
import json
import sys
from datetime import timedelta

import pytest

from nomadpy import sdk
from nomadpy.api_client.client import Client
from nomadpy.cli.main import main
from nomadpy.sdk.testing import dev_agent
from tests.support.cli.screen import TerminalProcess
from tests.support.waiting import wait

pytestmark = pytest.mark.real_time

JOB = """
variable "script" { default = "exec sleep 600" }
job "%s" {
  type = "%s"
  group "g" {
    %s
    restart { attempts = 0 }
    task "t" {
      driver = "raw_exec"
      config {
        command = "/bin/sh"
        args    = ["-c", var.script]
      }
      resources { cpu = 10 }
    }
  }
}
"""
UPDATE = 'update {\n min_healthy_time = "%s"\n progress_deadline = "0s"\n }'


@pytest.fixture(scope="module")
def client():
    with dev_agent() as client:
        yield client


@pytest.fixture
def plan(client, tmp_path):
    def plan(name, kind="service", block=UPDATE % "10ms", **variables):
        (tmp_path / "app.nomad.hcl").write_text(JOB % (name, kind, block))
        return client.plan_stack(tmp_path / "app.nomad.hcl", name=name, variables=variables)

    return plan


def test_a_stack_is_planned_deployed_and_rolled_back_silently(client, plan, tmp_path, capsys):
    first, events = plan("shop"), []
    assert [(change.job, change.action) for change in first.changes] == [("shop", "create")]
    with pytest.raises(sdk.NotFoundError):
        client.stack_history("shop")
    assert client.deploy_stack(first, progress=events.append).release == 1
    assert (events[0], events[0].kind, events[0].subject) == (
        'Registered job "shop"',
        "job",
        "shop",
    )
    with pytest.raises(sdk.ConflictError):
        client.deploy_stack(first)
    with pytest.raises(sdk.ValidationError, match="no earlier good release"):
        client.rollback_stack("shop")

    broken = plan("shop", block=UPDATE % "1m", script="exit 3 # hunter2")
    assert broken.changed
    assert "hunter2" not in broken.describe(verbose=True) + repr(broken)
    with pytest.raises(sdk.JobFailedError, match="release 1, run: nomadpy stack rollback"):
        client.deploy_stack(broken)
    assert client.rollback_stack("shop").release == 3
    assert client.rollback_stack("shop", 1) is None
    assert not plan("shop").changed
    assert capsys.readouterr().out == ""

    flags = ["-address", client.settings.address, "-f", str(tmp_path / "app.nomad.hcl")]
    assert main(["up", *flags, "-name=shop"]) == 0
    assert "shop: unchanged" in capsys.readouterr().out
    history = [(entry.release, entry.status) for entry in client.stack_history("shop")]
    assert history == [(3, "deployed"), (2, "failed"), (1, "deployed")]


def test_a_job_without_a_deployment_can_fail_the_stack(client, plan):
    with pytest.raises(sdk.JobFailedError), pytest.warns(sdk.NomadWarning, match="has failed"):
        client.deploy_stack(plan("crash", "batch", "", script="exit 3"))


@pytest.mark.filterwarnings("ignore::nomadpy.sdk.NomadWarning")
@pytest.mark.parametrize("kind", ["service", "batch"])
def test_a_stack_that_fits_nowhere_times_out(client, plan, kind):
    waiting = plan(kind, kind, 'constraint {\n attribute = "${meta.no}"\n value = "x"\n }')

    async def deploy():
        async with sdk.AsyncClient(settings=client.settings) as other:
            await other.deploy_stack(waiting, timeout=timedelta(seconds=1))

    with pytest.raises(sdk.WaitTimeoutError):
        asyncio.run(deploy())
    assert client.health(kind).state == "blocked"


def test_a_rollback_sends_exactly_the_fields_that_the_server_has(client, plan, monkeypatch):
    send, registered = Client.raw, []

    def as_another_version(self, method, path, **request):
        if (method, path) == ("PUT", "/v1/releases"):
            registered.append(json.loads(request["data"])["Jobs"][0]["Job"])
        response = send(self, method, path, **request)
        return response._replace(body=response.body.replace(b'"KillSignal":', b'"Future":'))

    monkeypatch.setattr(Client, "raw", as_another_version)
    for seconds in (600, 601, 601):
        planned = plan("mixed", script=f"exec sleep {seconds}")
        release = client.deploy_stack(planned).release
        assert registered[-1] == planned.checked.stack.jobs[0].job
    assert release == 2
    client.rollback_stack("mixed")
    assert registered[-1]["TaskGroups"][0]["Tasks"][0].keys() & {"Future", "KillSignal"} == {
        "Future"
    }


def test_up_fails_while_an_unchanged_service_is_crashing(client, tmp_path, capsys):
    broken, file = tmp_path / "broken", tmp_path / "worker.nomad.hcl"
    text = JOB % ("worker", "service", UPDATE % "10ms")
    restart = 'restart {\n attempts = 999\n delay = "100ms"\n }'
    file.write_text(text.replace("restart { attempts = 0 }", restart))
    script = f"until [ -e {broken} ]; do sleep 0.1; done; echo no broker >&2; sleep 1; exit 1"
    words = ["up", "-address", client.settings.address, "-f", str(file), "-name=queue"]
    words += ["-var", f"script={script}"]
    terminal = TerminalProcess(sys.executable, "-m", "nomadpy", *words)
    screen = terminal.until("", limit_s=120)
    assert terminal.close() == 0
    assert 'Plan for stack "queue": create worker.' in screen
    assert screen.count("✓ worker healthy   1/1") == 1
    assert "valuation" not in terminal.raw

    broken.touch()
    wait(lambda: client.health("worker").state == "failing", "the crash")
    assert main(words) == 1
    broken.unlink()
    output = capsys.readouterr().out
    assert 'Job "worker" is failing: task "t" exited with code 1' in output
    assert "  | no broker" in output
