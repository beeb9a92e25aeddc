"""What tasks keep when the agent restarts under them."""

from tests.compare.agent import until
from tests.compare.jobs import SECOND, check, daemon, group, ports, run, service, task, template
from tests.compare.probes.environment import run_in_scope
from tests.compare.probes.services import SERVE, registered
from tests.compare.registry import probe


def until_client_works(agent, job_id):
    """A new job has run to its end, so the client has restored its allocations and reached the server."""
    run(agent, job_id, group(task("sleep 1"))).wait_finished()


@probe
def services(agent):
    tags = ["${FROM_TEMPLATE}", "${secret.s.password}", "${PLAIN}"]
    checks = [check("http", Name="page", Path="/${NOMAD_DC}")]
    probe_task = daemon(
        SERVE,
        Services=[service("survivor", PortLabel="web", Tags=tags, Checks=checks)],
    )
    alloc = run_in_scope(agent, "survivor", probe_task)
    until(lambda: [row["Status"] for row in alloc.checks()] == ["success"], "the check to pass")
    before = registered(alloc, 1)
    agent.restart()
    until_client_works(agent, "after-survivor")
    results = until(
        lambda: [row for row in alloc.checks() if row["Status"] != "pending"], "the check"
    )
    return {
        "tags": dict(zip(("template", "secret", "env"), before["survivor"]["Tags"], strict=True)),
        "unchanged": registered(alloc, 1) == before,
        "checks": results,
        "events": alloc.events(),
    }


@probe
def restart_delay(agent):
    policy = {"Attempts": 2, "Mode": "fail", "Delay": 1200 * SECOND, "Interval": 7200 * SECOND}
    alloc = run(agent, "delayed", group(task("exit 1"), RestartPolicy=policy))
    until(lambda: alloc.state()["Restarts"], "the first failure")
    agent.restart()
    until_client_works(agent, "after-delayed")
    return {"starts": sum(event.startswith("Started") for event in alloc.events())}


@probe
def templates(agent):
    """A template still follows its variable, and still sees the node."""
    path = "nomad/jobs/follower"
    agent.call(f"/v1/var/{path}", {"Items": {"v": "old"}})
    text = f'{{{{ with nomadVar "{path}" }}}}{{{{ .v }}}} {{{{ env .v.Value }}}}{{{{ end }}}} {{{{ env "meta.rack" }}}}'
    probe_task = daemon(Templates=[template(text, ChangeMode="noop")], Env={"new": "from env"})
    alloc = run(agent, "follower", group(probe_task, Networks=ports("web")))
    alloc.until_running()
    agent.restart()
    until(lambda: agent.call(f"/v1/var/{path}", {"Items": {"v": "new"}}), "the server")
    text = until(lambda: (t := alloc.file("t/local/out")).startswith("new") and t, "the new file")
    return {"file": text, "events": alloc.events()}


@probe
def finished_prestart(agent):
    """A prestart task that has finished does not run again."""
    before = task("echo ran >>$NOMAD_ALLOC_DIR/data/ran", "before", Lifecycle={"Hook": "prestart"})
    alloc = run(agent, "finished-prestart", group(before, daemon()))
    alloc.until_running()
    agent.restart()
    until_client_works(agent, "after-prestart")
    return {
        "ran": alloc.file("alloc/data/ran"),
        "before": alloc.events("before"),
        "t": alloc.events(),
    }
