"""Registered services and their checks."""

from tests.compare.agent import until
from tests.compare.jobs import (
    SECOND,
    check,
    daemon,
    group,
    pairs,
    ports,
    run,
    service,
    task,
    template,
)
from tests.compare.probes.environment import REFERENCES, run_in_scope
from tests.compare.registry import probe

SERVE = "mkdir -p $NOMAD_TASK_DIR/www; echo ok >$NOMAD_TASK_DIR/www/dc1; httpd -p $NOMAD_PORT_web -h $NOMAD_TASK_DIR/www"


def registered(alloc, count):
    rows = until(
        lambda: len(services := alloc.services()) >= count and services, f"{count} services"
    )
    return {row.pop("ServiceName"): row for row in rows}


@probe
def scope_of_tags(agent):
    tags = [f"{name}={text}" for name, text in REFERENCES.items()]
    probe_task = daemon(Services=[service("in-task", Tags=tags)])
    group_services = [
        service("in-group", Tags=tags),
        service("names-task", Tags=tags, TaskName="t"),
    ]
    alloc = run_in_scope(agent, "scope-tags", probe_task, Services=group_services)
    return {name: pairs("\n".join(row["Tags"])) for name, row in registered(alloc, 3).items()}


@probe
def names_and_addresses(agent):
    group_services = [
        service("", PortLabel="web"),
        service("${JOB}-${TASKGROUP}-${NOMAD_ALLOC_INDEX}-${meta.rack}", PortLabel="web"),
        service("own-address", PortLabel="web", Address="${meta.rack}.example"),
        service("own-address-number", PortLabel="443", Address="192.0.2.9"),
        service("no-port"),
        service("repeated-tags", Tags=["b", "a", "b", ""]),
    ]
    task_services = [
        service("", PortLabel="web"),
        service("${BASE}-${TASK}-x", PortLabel="web", Tags=["${JOB}"]),
    ]
    task_group = group(
        daemon(Services=task_services), Services=group_services, Networks=ports("web")
    )
    return registered(run(agent, "addresses", task_group), len(group_services) + len(task_services))


@probe
def without_a_network(agent):
    task_group = group(daemon(Services=[service("bare-task")]), Services=[service("bare-group")])
    services = registered(run(agent, "no-network", task_group), 2)
    return {name: row["Address"] for name, row in services.items()}


@probe
def address_modes(agent):
    modes = [
        service(f"mode-{mode}", PortLabel="web", AddressMode=mode)
        for mode in ("auto", "host", "alloc")
    ]
    modes.append(service("mode-alloc-number", PortLabel="81", AddressMode="alloc"))
    network = {"Mode": "bridge", "DynamicPorts": [{"Label": "web", "To": 8080}]}
    alloc = run(agent, "modes", group(daemon(), Services=modes, Networks=[network]))
    # The allocation's address is reported with its first status.
    alloc.until_running()
    return registered(alloc, 4)


@probe
def checks(agent):
    task_services = [
        check(),
        check("http", Name="path-${meta.rack}", Path="/${node.datacenter}"),
        check("http", Name="env", Path="/${PAGE}", Method="GET", Header={"X-Dc": ["${NOMAD_DC}"]}),
        check("http", Name="not-found", Path="/missing"),
        check("http", Name="readiness", Path="/dc1?a=b", OnUpdate="ignore"),
        check(Name="closed", PortLabel="closed"),
    ]
    probe_task = daemon(
        SERVE,
        Env={"PAGE": "dc1"},
        Services=[service("checked", PortLabel="web", Checks=task_services)],
    )
    group_services = [service("checked-group", PortLabel="web", Checks=[check(Name="group")])]
    alloc = run(
        agent, "checks", group(probe_task, Services=group_services, Networks=ports("web", "closed"))
    )
    alloc.output()

    def settled():
        rows = {row.pop("Check"): row for row in alloc.checks()}
        waiting = [
            name
            for name, row in rows.items()
            if row["Status"] != "success" and not row["StatusCode"]
        ]
        return (
            len(rows) == 7
            and waiting == ["closed"]
            and rows["closed"]["Status"] == "failure"
            and rows
        )

    rows = until(settled, "the checks to settle")
    # The error page is BusyBox's, and changes with its version.
    rows["not-found"]["Output"] = "404 Not Found" in rows["not-found"]["Output"]
    return rows


@probe
def before_main_tasks(agent):
    """A prestart task can wait for the group's services, whether or not they name a task."""
    text = '{{ range nomadService "early" }}a{{ end }}{{ range nomadService "early-sidecar" }}b{{ end }}'
    wait = task(
        'until [ "$(cat local/out)" = ab ]; do sleep 0.2; done',
        "wait",
        Lifecycle={"Hook": "prestart"},
        Templates=[template(text, ChangeMode="noop")],
    )
    sidecar = daemon(name="db", Lifecycle={"Hook": "prestart", "Sidecar": True})
    early = [
        service("early", PortLabel="db"),
        service("early-sidecar", PortLabel="db", TaskName="db"),
    ]
    alloc = run(
        agent, "early", group(sidecar, wait, daemon(), Services=early, Networks=ports("db"))
    )
    alloc.until_running()
    return registered(alloc, 2)


@probe
def check_restart(agent):
    failing = check(Name="dead", CheckRestart={"Limit": 1, "Grace": SECOND})
    probe_task = daemon(Services=[service("restarted", PortLabel="web", Checks=[failing])])
    alloc = run(
        agent,
        "check-restart",
        group(probe_task, Networks=ports("web")),
        kind="service",
        Update={"MaxParallel": 0},
    )
    return {"status": alloc.wait_finished(), "events": alloc.events()}


@probe
def while_prestart_runs(agent):
    task_group = group(
        daemon(name="before", Lifecycle={"Hook": "prestart"}),
        daemon(),
        Services=[service("too-early")],
    )
    alloc = run(agent, "too-early", task_group)
    alloc.output("before")
    alloc.until_running("before")
    return {"services": [row["ServiceName"] for row in alloc.services()]}
