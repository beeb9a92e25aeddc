"""Template functions, with missing keys, zero values and strings where numbers are expected: template_cases.txt."""

import itertools
from pathlib import Path

from tests.compare.agent import until
from tests.compare.jobs import (
    allocations,
    daemon,
    group,
    register,
    run,
    sections,
    service,
    task,
    template,
)
from tests.compare.registry import probe

TASK_FAILURE = "<the task fails>"
SEPARATOR = "\n-- next case --\n"
PRELUDE = (
    '{{ define "part" }}[{{ . }}]{{ end }}{{ $s := nomadService "listed" }}'
    '{{ $j := parseJSON `{"null":null,"zero":0,"big":12345678,"list":[1,"x"],"map":{"k":"v"}}` }}'
    '{{ with $v := nomadVar "nomad/jobs" }}'
)
ITEMS = {"a": "one", "n": "3", "empty": "", "json": '{"k":[1]}'}
_jobs = itertools.count()


def cases():
    """Return the cases by section."""
    text = (Path(__file__).parents[1] / "template_cases.txt").read_text(encoding="utf-8")
    return {name: lines.splitlines() for name, lines in sections(text).items()}


def render(agent, batches, **fields):
    """Render each batch of cases as one template. A batch that fails is split until the failing cases stand alone."""
    job_id, groups = f"render-{next(_jobs)}", []
    for number, batch in enumerate(batches):
        templates = [template(PRELUDE + SEPARATOR.join(batch) + "{{ end }}", **fields)]
        groups.append(
            group(task(Templates=templates, Env={"N": "3", "EMPTY": ""}), name=str(number))
        )
    register(agent, job_id, *groups)
    allocs, outputs, retries = allocations(agent, job_id, len(groups)), {}, []
    for number, batch in enumerate(batches):
        alloc = allocs[str(number)]
        if alloc.wait_finished() == "complete":
            outputs |= zip(batch, alloc.file("t/local/out").split(SEPARATOR), strict=True)
        elif len(batch) == 1:
            outputs[batch[0]] = TASK_FAILURE
        else:
            size = -(-len(batch) // 4)
            retries += [batch[start : start + size] for start in range(0, len(batch), size)]
    return outputs | (render(agent, retries, **fields) if retries else {})


@probe
def functions(agent):
    agent.call("/v1/var/nomad/jobs", {"Items": ITEMS})
    listed = service("listed", Tags=["b", "a"], Address="192.0.2.9", PortLabel="80")
    run(agent, "listed", group(daemon(), Services=[listed]))
    until(lambda: agent.call("/v1/service/listed"), "the service")
    listed_cases = cases()
    strict = listed_cases.pop("error_on_missing_key")
    batches = [listed_cases["renders"], listed_cases["lenient"]]
    batches += [
        [case]
        for name, section in listed_cases.items()
        if name not in ("renders", "lenient")
        for case in section
    ]
    outputs = render(agent, batches)
    return {
        name: {case: outputs[case] for case in section} for name, section in listed_cases.items()
    } | {"error_on_missing_key": render(agent, [[case] for case in strict], ErrMissingKey=True)}


@probe
def failure_events(agent):
    alloc = run(agent, "bad-template", group(task(Templates=[template('\n{{ parseInt "x" }}')])))
    return {
        "status": alloc.wait_finished(),
        "events": [event.partition(":")[0] for event in alloc.events()],
    }


@probe
def delimiters_and_source(agent):
    templates = [
        template('{{ a }} [[ env "NOMAD_DC" -]] \r\n b\r\n', LeftDelim="[[", RightDelim="]]")
    ]
    write = task(
        "echo '{{ add 1 2 }}' >$NOMAD_ALLOC_DIR/data/dc1.tpl",
        "write",
        Lifecycle={"Hook": "prestart"},
    )
    templates.append(
        template("", "local/sourced", SourcePath="${NOMAD_ALLOC_DIR}/data/${node.datacenter}.tpl")
    )
    alloc = run(agent, "delimiters", group(write, task(Templates=templates)))
    alloc.output()
    return {name: alloc.file(f"t/local/{name}") for name in ("out", "sourced")}


@probe
def files_under_alloc(agent):
    """Whether a relative `alloc/` is the shared directory depends on the driver."""
    drivers = ("docker", "exec", "raw_exec")
    tasks = [
        daemon(
            f"cat $NOMAD_ALLOC_DIR/data/{driver} || echo missing",
            name=driver,
            driver=driver,
            Templates=[template("shared", f"alloc/data/{driver}")],
        )
        for driver in drivers
    ]
    alloc = run(agent, "files-under-alloc", group(*tasks))
    return {driver: alloc.output(driver) for driver in drivers}
