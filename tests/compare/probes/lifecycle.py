"""Task events and restart behavior."""

from tests.compare.agent import until
from tests.compare.jobs import SECOND, daemon, group, run, task, template
from tests.compare.registry import probe

FAST_RESTART = {"Attempts": 1, "Mode": "fail", "Delay": SECOND, "Interval": 600 * SECOND}
SIGNALS = 'for s in INT TERM HUP USR1; do trap "echo $s; [ $s = HUP ] || exit 0" $s; done; echo "end of output"; while :; do sleep 0.1; done'
AFTER_OTHER = "until [ -e $NOMAD_ALLOC_DIR/data/up ]; do sleep 0.2; done; sleep 1"
UP = "touch $NOMAD_ALLOC_DIR/data/up"


def outcome(alloc, *names):
    observed = {"status": alloc.wait_finished()}
    for name in names or ("t",):
        state = alloc.state(name)
        observed[name] = {
            "events": alloc.events(name),
            "failed": state["Failed"],
            "restarts": state["Restarts"],
        }
    return observed


@probe(
    each={
        "success": ("true", "batch", FAST_RESTART),
        "failure": ("exit 3", "batch", FAST_RESTART),
        "no_restarts": ("exit 3", "batch", {"Attempts": 0, "Mode": "fail"}),
        "signal": ("kill -KILL $$", "batch", {"Attempts": 0, "Mode": "fail"}),
        "service_exits": ("true", "service", FAST_RESTART),
    }
)
def ends(agent, script, kind, policy):
    job_id = f"ends-{kind}-{script.split()[0]}-{policy['Attempts']}"
    task_group = group(task(script), RestartPolicy=policy)
    return outcome(
        run(
            agent,
            job_id,
            task_group,
            kind=kind,
            Update={"MaxParallel": 0} if kind == "service" else None,
        )
    )


@probe
def missing_command(agent):
    probe_task = task(Config={"command": "/no/such/program"})
    alloc = run(agent, "missing-command", group(probe_task, RestartPolicy=FAST_RESTART))
    return {
        "status": alloc.wait_finished(),
        "events": [event.partition(":")[0] for event in alloc.events()],
    }


@probe
def sibling_fails(agent):
    task_group = group(task(f"{AFTER_OTHER}; exit 1"), daemon(UP, name="other"))
    return outcome(run(agent, "sibling", task_group), "t", "other")


@probe
def leader_ends(agent):
    task_group = group(task(AFTER_OTHER, Leader=True), daemon(UP, name="other"))
    return outcome(run(agent, "leader", task_group), "t", "other")


@probe
def order(agent):
    def logging_task(name, hook=None, extra=""):
        script = f"echo {name} >>$NOMAD_ALLOC_DIR/data/order; {extra}"
        return task(script, name, Lifecycle=hook and {"Hook": hook})

    sidecar = daemon(name="sidecar", Lifecycle={"Hook": "prestart", "Sidecar": True})
    task_group = group(
        logging_task("after", "poststop"),
        logging_task("t", extra="sleep 1"),
        logging_task("before", "prestart"),
        sidecar,
    )
    alloc = run(agent, "order", task_group)
    return outcome(alloc, "before", "t", "sidecar", "after") | {
        "order": alloc.file("alloc/data/order")
    }


@probe(
    each={
        "raw_exec": ("raw_exec", {}),
        "exec": ("exec", {}),
        "docker": ("docker", {}),
        "custom": (
            "raw_exec",
            {"KillSignal": "SIGUSR1", "ShutdownDelay": SECOND, "KillTimeout": 20 * SECOND},
        ),
        "ignored": ("raw_exec", {"KillSignal": "SIGHUP", "KillTimeout": SECOND}),
    }
)
def stop(agent, driver, fields):
    job_id = f"stop-{driver}-{fields.get('KillSignal', 'default')}"
    alloc = run(agent, job_id, group(task(SIGNALS, driver=driver, **fields)))
    alloc.output()
    agent.call(f"/v1/job/{job_id}", method="DELETE")
    return outcome(alloc) | {"received": until(alloc.output, "the signal's name")}


@probe
def requested(agent):
    """A signal and a restart through the API."""
    alloc = run(agent, "requested", group(task(SIGNALS)))
    alloc.output()
    alloc.until_running()
    alloc.post("signal", Signal="SIGHUP", Task="t")
    until(alloc.output, "the signal")
    alloc.post("restart", TaskName="t")
    alloc.until_running(restarts=1)
    return {"received": alloc.output(starts=2), "events": alloc.events()}


@probe(each={mode: (mode,) for mode in ("restart", "signal", "script", "noop")})
def template_change(agent, mode):
    job_id = f"change-{mode}"
    path = f"nomad/jobs/{job_id}"
    agent.call(f"/v1/var/{path}", {"Items": {"v": "old"}})
    script = {
        "Command": "/bin/busybox",
        "Args": ["sh", "-c", 'echo "$0" >$NOMAD_TASK_DIR/ran', "${NOMAD_DC}"],
        "Timeout": 30 * SECOND,
    }
    fields = {"signal": {"ChangeSignal": "sighup"}, "script": {"ChangeScript": script}}
    text = f'{{{{ with nomadVar "{path}" }}}}{{{{ .v }}}}{{{{ end }}}}'
    probe_task = task(SIGNALS, Templates=[template(text, ChangeMode=mode, **fields.get(mode, {}))])
    alloc = run(agent, job_id, group(probe_task))
    alloc.output()
    alloc.until_running()
    agent.call(f"/v1/var/{path}", {"Items": {"v": "new"}})
    until(lambda: alloc.file("t/local/out") == "new", "the new file")
    observed = {}
    if mode == "restart":
        alloc.until_running(restarts=1)
    if mode == "script":
        observed["script"] = until(lambda: alloc.file("t/local/ran"), "the script")
    if mode != "noop":
        until(lambda: len(alloc.events()) > 3, "the event", 30)
    if mode in ("restart", "signal"):
        observed["received"] = until(alloc.output, "the signal")
    return observed | {"events": alloc.events()}


@probe(each={"default": (False,), "render_templates": (True,)})
def files_after_restart(agent, render):
    """Whether a restart overwrites a rendered file that the task has changed."""
    probe_task = task(
        "cat local/out; echo ' changed' >>local/out; exit 1", Templates=[template("rendered\n")]
    )
    task_group = group(probe_task, RestartPolicy=FAST_RESTART | {"RenderTemplates": render})
    alloc = run(agent, f"files-after-restart-{render}", task_group)
    alloc.wait_finished()
    return {"file": alloc.file("t/local/out")}


@probe
def restart_without_variable(agent):
    path = "nomad/jobs/variable-gone"
    agent.call(f"/v1/var/{path}", {"Items": {"v": "kept"}})
    text = f'V={{{{ with nomadVar "{path}" }}}}{{{{ .v }}}}{{{{ end }}}}\n'
    probe_task = daemon("cat local/out; echo $V", Templates=[template(text, Envvars=True)])
    alloc = run(agent, "variable-gone", group(probe_task, RestartPolicy=FAST_RESTART))
    alloc.output()
    alloc.until_running()
    agent.call(f"/v1/var/{path}", method="DELETE")
    alloc.post("signal", Signal="SIGKILL")
    return {"output": alloc.output(starts=2)}
