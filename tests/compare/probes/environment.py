"""The variables that the agent sets, and which names each field of a task can interpolate."""

import base64

from tests.compare.jobs import (
    allocations,
    group,
    pairs,
    ports,
    register,
    run,
    sections,
    task,
    template,
)
from tests.compare.registry import probe

ENV = r"tr '\0' '\n' </proc/$$/environ"
REFERENCES = {
    "node_id": "${node.unique.id}",
    "node_name": "${node.unique.name}",
    "datacenter": "${node.datacenter}",
    "region": "${node.region}",
    "class": "${node.class}",
    "pool": "${node.pool}",
    "attribute": "${attr.kernel.name}",
    "attribute_dash": "${attr.unique.network.ip-address}",
    "node_meta": "${meta.rack}",
    "node_meta_dots": "${meta.with.dots}",
    "node_meta_dash": "${meta.with-dash}",
    "runtime": "${NOMAD_ALLOC_INDEX}/${NOMAD_TASK_NAME}/${NOMAD_MEMORY_LIMIT}",
    "directory": "${NOMAD_TASK_DIR}",
    "port": "${NOMAD_PORT_web}",
    "port_dash": "${NOMAD_PORT_http-api}",
    "port_underscore": "${NOMAD_PORT_http_api}",
    "address_dash": "${NOMAD_ADDR_http-api}",
    "job_meta": "${NOMAD_META_color}",
    "job_meta_upper": "${NOMAD_META_COLOR}",
    "job_meta_dash": "${NOMAD_META_a-b}",
    "job_meta_underscore": "${NOMAD_META_a_b}",
    "env": "${PLAIN}",
    "env_dash": "${with-dash}",
    "env_template": "${FROM_TEMPLATE}",
    "agent": "${AGENT_VARIABLE}",
    "secret": "${secret.s.password}",
    "unknown": "${NO_SUCH_NAME}",
    "unknown_attribute": "${attr.no.such}",
    "unknown_node_meta": "${meta.no_such}",
    "escaped": "$${NOMAD_DC}",
    "spaces": "${ NOMAD_DC }",
    "env_prefix": "${env.NOMAD_DC}",
    "env_index": '${env["NOMAD_DC"]}',
    "no_braces": "$NOMAD_DC",
}
"""One reference of every kind. Each probe of `scope` puts them into one field."""


def run_in_scope(agent, job_id, task_spec, *, kind="batch", **group_fields):
    """Run a task for which every name in REFERENCES is defined somewhere."""
    agent.call(f"/v1/var/nomad/jobs/{job_id}", {"Items": {"password": "hunter2"}})
    task_spec["Env"] = {"PLAIN": "plain", "with-dash": "dash"} | task_spec.get("Env", {})
    task_spec["Templates"] = [
        template("FROM_TEMPLATE=rendered", "local/env", Envvars=True),
        *task_spec.get("Templates", ()),
    ]
    task_spec["Secrets"] = [{"Name": "s", "Provider": "nomad", "Path": f"nomad/jobs/{job_id}"}]
    task_group = group(task_spec, Networks=ports("web", "http-api"), **group_fields)
    return run(agent, job_id, task_group, kind=kind, Meta={"color": "blue", "a-b": "dash"})


def with_prefix(prefix, output):
    return {k.removeprefix(prefix): v for k, v in pairs(output).items() if k.startswith(prefix)}


@probe
def scope_of_env(agent):
    # Whether Nomad resolves a reference to another entry of the same block depends on the order of a Go map.
    env = {
        f"is_{name}": text for name, text in REFERENCES.items() if name not in ("env", "env_dash")
    }
    return with_prefix("is_", run_in_scope(agent, "scope-env", task(ENV, Env=env)).output())


@probe
def scope_of_meta(agent):
    # As in `scope_of_env`, references to other meta entries give random results on Nomad.
    meta = {f"is_{name}": text for name, text in REFERENCES.items() if "job_meta" not in name}
    output = run_in_scope(agent, "scope-meta", task(ENV, Meta=meta)).output()
    return with_prefix("NOMAD_META_is_", output)


@probe
def scope_of_config(agent):
    # Nomad fails a task whose config has an unknown name; `unknown_name_in_config` covers that.
    unknown = (
        "unknown",
        "unknown_attribute",
        "unknown_node_meta",
        "port_dash",
        "address_dash",
        "job_meta_dash",
        "env_dash",
    )
    words = [f"{name}={text}" for name, text in REFERENCES.items() if name not in unknown]
    probe_task = task('for word; do echo "$word"; done')
    probe_task["Config"]["args"] += ["sh", *words]
    return pairs(run_in_scope(agent, "scope-config", probe_task).output())


@probe
def unknown_name_in_config(agent):
    return {"status": run(agent, "unknown-name", group(task("echo '${NO_SUCH}'"))).wait_finished()}


@probe
def scope_of_template_env(agent):
    names = {
        key: text[2:-1]
        for key, text in REFERENCES.items()
        if text.count("$") == 1 and text.startswith("${")
    }
    text = "".join(f"{key}={{{{ env `{name}` }}}}\n" for key, name in names.items())
    probe_task = task("cat local/out", Templates=[template(text + "data=${NOMAD_DC}\n")])
    return pairs(run_in_scope(agent, "scope-template", probe_task).output())


@probe
def scope_of_template_paths(agent):
    left_out = ("directory", "env_template")
    templates = [
        template("x", f"local/paths/{name}={text}")
        for name, text in REFERENCES.items()
        if name not in (*left_out, "runtime")
    ]
    probe_task = task("ls local/paths", Templates=templates)
    return pairs(run_in_scope(agent, "scope-paths", probe_task).output())


@probe
def names(agent):
    """How labels, meta keys and env keys become variable names, and which definition wins."""
    probe_task = task(
        ENV,
        Meta={"level": "task", "dot.key": "1", "dash-key": "2", "MiXed": "3", "sp ace": "4"},
        Env={
            "is_dash-key": "1",
            "is_dot.key": "2",
            "is_${NOMAD_DC}": "3",
            "is_empty": "",
            "is_overridden": "env",
            "is_meta_chain": "${NOMAD_META_chain}",
            "NOMAD_REGION": "from env",
            "NOMAD_META_level": "from env",
        },
        Templates=[
            template(
                "is_overridden=template\nis_reference=${NOMAD_DC}\nis_file.dot=1\nNOMAD_NAMESPACE=template\n",
                "local/a",
                Envvars=True,
            ),
            template("is_twice=first", "local/b", Envvars=True),
            template("is_twice=second", "local/c", Envvars=True),
        ],
    )
    task_group = group(
        probe_task,
        Meta={"level": "group", "group": "group", "chain": "${node.class}", "${meta.rack}": "key"},
        Networks=[
            {
                "DynamicPorts": [{"Label": "a-b"}, {"Label": "Up"}, {"Label": "same", "To": -1}],
                "ReservedPorts": [{"Label": "fixed", "Value": 7001, "To": 80}],
            }
        ],
    )
    alloc = run(
        agent, "names", task_group, Name="other name", Meta={"level": "job", "group": "job"}
    )
    prefixes = (
        "is_",
        "NOMAD_META",
        "NOMAD_PORT",
        "NOMAD_ADDR",
        "NOMAD_HOST_PORT",
        "NOMAD_ALLOC_PORT",
        "NOMAD_JOB",
        "NOMAD_ALLOC_NAME",
        "NOMAD_REGION",
        "NOMAD_NAMESPACE",
    )
    return {k: v for k, v in pairs(alloc.output()).items() if k.startswith(prefixes)}


@probe
def task_networks(agent):
    """Ports in a task's own `resources`, which its siblings see too."""

    def with_port(name, label):
        return task(ENV, name, Resources={"CPU": 20, "MemoryMB": 32, "Networks": ports(label)})

    alloc = run(
        agent, "task-networks", group(with_port("t", "own"), with_port("side-car", "other"))
    )
    return {k: v for k, v in pairs(alloc.output()).items() if k.endswith(("own", "other"))}


@probe
def limits(agent):
    probe_task = task(ENV, Resources={"CPU": 123, "MemoryMB": 45, "MemoryMaxMB": 90})
    variables = pairs(run(agent, "limits", group(probe_task)).output())
    return {k: v for k, v in variables.items() if k.startswith(("NOMAD_CPU", "NOMAD_MEMORY"))}


@probe
def dispatch(agent):
    script = f"echo '## env'; {ENV} | grep -e ^NOMAD_JOB -e ^NOMAD_META -e ^NOMAD_ALLOC_NAME; echo '## payload'; cd local; find in -type f | xargs stat -c '%n %a %u:%g %s'"
    probe_task = task(script, DispatchPayload={"File": "in/${NOMAD_DC}"})
    parameters = {"MetaRequired": ["needed"], "MetaOptional": ["left-out", "default"]}
    register(
        agent, "dispatch", group(probe_task), ParameterizedJob=parameters, Meta={"default": "d"}
    )
    body = {"Payload": base64.b64encode(b"payload").decode(), "Meta": {"needed": "${node.class}"}}
    child = agent.call("/v1/job/dispatch/dispatch", body)["DispatchedJobID"]
    observed = sections(allocations(agent, child, 1)["g"].output())
    return observed | {"env": pairs(observed["env"])}


@probe
def env_file(agent):
    text = "\n".join(
        [
            "is_plain=a b ", "is_comment=a #b", "is_hash=a#b", "is_double=\"a\\tb\\u00e9\"", "is_single='a\\tb'",
            "export is_exported=1", "  is_spaced = 1", "is_empty=", "is_mixed=a'b'\"c\"", "is_equals=a=b",
            "is_backslash=a\\b", "is_json={\"a\":1}", "is_crlf=1\r", "# is_off=1", "is_path/x=1", "is_dollar=$HOME",
        ]
    )  # fmt: skip
    probe_task = task(ENV, Templates=[template(text, Envvars=True)])
    return with_prefix("is_", run(agent, "env-file", group(probe_task)).output())


@probe(
    each={
        "functions": ("${upper(NOMAD_DC)}",),
        "arithmetic": ("${NOMAD_MEMORY_LIMIT / 2}",),
        "condition": ('${meta.rack == "r1" ? "a" : "b"}',),
    }
)
def expression_in_config(agent, expression):
    probe_task = task('echo "$0"')
    probe_task["Config"]["args"].append(expression)
    alloc = run(agent, f"expression-{len(expression)}", group(probe_task))
    return {"output": alloc.output() if alloc.wait_finished() == "complete" else "<the task fails>"}


@probe
def scope_of_other_fields(agent):
    """The path of an identity's file."""
    agent.call("/v1/var/nomad/jobs/other-fields", {"Items": {"key": "value"}})
    probe_task = task(
        "echo secret=$S; echo token=$(ls local)",
        Env={"S": "${secret.s.key}"},
        Secrets=[{"Name": "s", "Provider": "nomad", "Path": "nomad/jobs/other-fields"}],
        Identities=[
            {"Name": "a", "Audience": ["a"], "File": True, "Filepath": "local/${NOMAD_DC}.jwt"}
        ],
    )
    return pairs(run(agent, "other-fields", group(probe_task)).output())
