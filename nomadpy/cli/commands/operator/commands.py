"""The `operator` commands for Raft, autopilot, the scheduler, metrics, and raw API requests."""

import sys

from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.flags import Flag, many, number, text
from nomadpy.cli.core.output import duration, pairs, say, section, stamp_text, table, warn

_SWITCHES = {
    "memory-oversubscription": "MemoryOversubscriptionEnabled",
    "reject-job-registration": "RejectJobRegistration",
    "pause-eval-broker": "PauseEvalBroker",
    "ignore-outside-load": "IgnoreOutsideLoad",
}
_PREEMPTION = {
    "preempt-batch-scheduler": "BatchSchedulerEnabled",
    "preempt-service-scheduler": "ServiceSchedulerEnabled",
    "preempt-sysbatch-scheduler": "SysBatchSchedulerEnabled",
    "preempt-system-scheduler": "SystemSchedulerEnabled",
}


@command(
    "operator raft list-peers [options]",
    "List the servers in the Raft configuration.",
    flags=(Flag("stale", "Allow any server to respond, even if there is no leader."), JSON),
    examples=("nomadpy operator raft list-peers -stale",),
)
def raft_peers(call: Call) -> int:
    """List Raft peers."""
    query = {"stale": "true" if call.options.on("stale") else None}
    configuration = call.client.get("/v1/operator/raft/configuration", query, doing="listing peers")
    if call.formatted(configuration):
        return 0
    rows = [
        [
            s["Node"],
            s["ID"],
            s["Address"],
            "leader" if s["Leader"] else "follower",
            s["Voter"],
            s["RaftProtocol"],
        ]
        for s in configuration.get("Servers") or []
    ]
    say(table("Node|ID|Address|State|Voter|RaftProtocol", rows))
    return 0


@command(
    "operator autopilot get-config [options]", "Show the autopilot configuration.", flags=(JSON,)
)
def autopilot(call: Call) -> int:
    """Show the autopilot configuration."""
    configuration = call.client.get(
        "/v1/operator/autopilot/configuration", doing="querying autopilot configuration"
    )
    if not call.formatted(configuration):
        say(pairs(configuration.items()))
    return 0


@command("operator autopilot health [options]", "Show the health of each server.", flags=(JSON,))
def health(call: Call) -> int:
    """Show server health. An unhealthy cluster returns a different status code with the same body."""
    import json

    response = call.client.raw("GET", "/v1/operator/autopilot/health")
    if response.status not in (200, 429):
        raise call.client.failed(response, "querying autopilot health")
    report = json.loads(response.body)
    if call.formatted(report):
        return 0
    say(pairs([("Healthy", report["Healthy"]), ("FailureTolerance", report["FailureTolerance"])]))
    rows = [
        [
            s["Name"],
            s["SerfStatus"],
            s["Leader"],
            s["Voter"],
            s["Healthy"],
            s["LastContact"],
            s["LastIndex"],
        ]
        for s in report.get("Servers") or []
    ]
    rows += [
        [s["Name"], "failed (removed from Raft)", False, False, False, "-", "-"]
        for s in report.get("MissingServers") or []
    ]
    section("Servers", table("Name|Status|Leader|Voter|Healthy|LastContact|LastIndex", rows))
    return 0


@command(
    "operator loops [options]",
    "Show each of the leader's control loops, with its last run, duration, and last error.",
    flags=(JSON,),
)
def loops(call: Call) -> int:
    """Show the status of the leader's control loops."""
    statuses = call.client.get("/v1/operator/loops", doing="querying the leader's control loops")
    if call.formatted(statuses):
        return 0
    rows = [
        [
            loop["Name"],
            "working" if loop["Working"] else "waiting",
            loop["Rounds"],
            stamp_text(loop["LastStart"]),
            duration(loop["LastDuration"]),
            loop["Failures"],
            stamp_text(loop["LastErrorTime"]),
        ]
        for loop in statuses
    ]
    say(table("Duty|State|Rounds|Last Start|Took|Failures|Last Failure", rows))
    failed = [(loop["Name"], loop["LastError"]) for loop in statuses if loop["LastError"]]
    if failed:
        section("Last Errors", pairs(failed))
    return 0


@command(
    "operator capacity [options]",
    "Show the total and allocated capacity of the cluster's ready nodes.",
    flags=(JSON,),
)
def capacity(call: Call) -> int:
    """Show cluster capacity and utilization."""
    report = call.client.get("/v1/operator/capacity", doing="querying the cluster's capacity")
    if call.formatted(report):
        return 0
    ready = f"{report['Ready']} of {report['Nodes']} ready, {report['Eligible']} eligible"
    say(
        pairs(
            [
                (
                    "Nodes",
                    ready + (f", {report['Draining']} draining" if report["Draining"] else ""),
                ),
                ("Allocations", report["Allocations"]),
                ("CPU", f"{report['CPUAllocated']:,} of {report['CPU']:,} MHz"),
                ("Memory", f"{report['MemoryAllocatedMB']:,} of {report['MemoryMB']:,} MiB"),
            ]
        )
    )
    return 0


@command(
    "operator scheduler get-config [options]", "Show the scheduler configuration.", flags=(JSON,)
)
def scheduler(call: Call) -> int:
    """Show the scheduler configuration."""
    response = call.client.get(
        "/v1/operator/scheduler/configuration", doing="querying scheduler configuration"
    )
    config = response["SchedulerConfig"]
    if call.formatted(response):
        return 0
    say(
        pairs(
            [
                ("Scheduler Algorithm", config["SchedulerAlgorithm"]),
                ("Memory Oversubscription", config["MemoryOversubscriptionEnabled"]),
                ("Reject Job Registration", config["RejectJobRegistration"]),
                ("Pause Eval Broker", config["PauseEvalBroker"]),
                ("Ignore Outside Load", config.get("IgnoreOutsideLoad", False)),
                *((f"Preemption: {k}", v) for k, v in sorted(config["PreemptionConfig"].items())),
                ("Modify Index", config["ModifyIndex"]),
            ]
        )
    )
    return 0


@command(
    "operator scheduler set-config [options]",
    "Update the scheduler configuration. Settings you omit are unchanged.",
    flags=(
        number(
            "check-index", "Apply the update only if the modify index matches this value.", "index"
        ),
        number(
            "node-limit-for-feasibility-checks",
            "The maximum number of nodes to consider for a placement. Use 0 for all nodes.",
        ),
        text(
            "scheduler-algorithm",
            "The scheduling algorithm: binpack, spread, balanced, or gpu-aware.",
            "algorithm",
        ),
        text(
            "memory-oversubscription",
            "Allow tasks to use memory up to their memory_max.",
            "true|false",
        ),
        text(
            "reject-job-registration",
            "Reject new and updated jobs.",
            "true|false",
        ),
        text(
            "pause-eval-broker", "Pause the eval broker, which stops all scheduling.", "true|false"
        ),
        text(
            "ignore-outside-load",
            "Place allocations by reservations alone, regardless of other processes on the hosts.",
            "true|false",
        ),
        *(
            text(
                name,
                f"Allow {name.split('-')[1]} jobs to preempt lower-priority allocations.",
                "true|false",
            )
            for name in _PREEMPTION
        ),
    ),
    examples=("nomadpy operator scheduler set-config -scheduler-algorithm spread",),
)
def set_scheduler(call: Call) -> int:
    """Update the configuration with a check-and-set write."""
    path = "/v1/operator/scheduler/configuration"
    config = call.client.get(path, doing="querying scheduler configuration")["SchedulerConfig"]
    options = call.options
    if name := options.text("scheduler-algorithm"):
        config["SchedulerAlgorithm"] = name
    if (limit := options.number("node-limit-for-feasibility-checks")) is not None:
        config["NodeLimitForFeasibilityChecks"] = limit
    for flag, key in _SWITCHES.items():
        if flag in options.given:
            config[key] = _parse_bool(flag, options.text(flag))
    for flag, key in _PREEMPTION.items():
        if flag in options.given:
            config["PreemptionConfig"][key] = _parse_bool(flag, options.text(flag))
    check = options.number("check-index")
    query = {"cas": config["ModifyIndex"] if check is None else check}
    response = call.client.put(path, config, query, doing="updating scheduler configuration")
    if not response["Updated"]:
        raise CliError(
            "The configuration was modified concurrently, so your changes were not applied. Try again."
        )
    say("Scheduler configuration updated!")
    return 0


@command(
    "operator metrics [options]",
    "Print the agent's metrics.",
    flags=(
        text("format", "The output format: json (the default) or prometheus.", "format"),
        JSON,
        Flag("pretty", "Pretty-print the JSON output."),
    ),
)
def metrics(call: Call) -> int:
    """Print the agent's metrics."""
    kind = call.options.text("format")
    query = {"format": kind or None, "pretty": "1" if call.options.on("pretty") else None}
    response = call.client.raw("GET", "/v1/metrics", query=query)
    if response.status != 200:
        raise call.client.failed(response, "getting metrics")
    say(response.body.decode("utf-8", "replace").rstrip())
    return 0


@command(
    "operator api [options] <path>",
    "Send an HTTP API request and print the response body. "
    "If stdin is not a terminal, it is sent as the request body.",
    flags=(
        Flag("dryrun", "Print the equivalent curl command instead of sending the request."),
        text("filter", "Set the filter query parameter.", "filter"),
        many("H", "Add a request header. Can be repeated.", "Name: value"),
        Flag("verbose", "Also print the response status and headers to stderr."),
        text("X", "The HTTP method. Defaults to GET, or to PUT if there is a body.", "method"),
    ),
    operands=(1, 1),
    examples=("nomadpy operator api /v1/jobs",),
)
def api(call: Call) -> int:
    """Send a raw HTTP API request."""
    options = call.options
    path = call.operand()
    path = path if path.startswith("/") else f"/v1/{path.removeprefix('v1/')}"
    query = {"filter": options.text("filter") or None}
    method = options.text("X")
    if method and not (method.isascii() and method.isalpha()):
        raise UsageError(f'-X must be an HTTP method such as PUT, not "{method}"')
    data: bytes | None = None
    if method not in ("GET", "DELETE") and not sys.stdin.isatty():
        data = sys.stdin.buffer.read() or None
    method = method or ("PUT" if data is not None else "GET")
    headers = dict(_header(line) for line in options.many("H"))
    if options.on("dryrun"):
        import shlex

        url = call.client.settings.address + call.client.target(path, query)
        words = ["curl", "-X", method]
        words += [word for n, v in headers.items() for word in ("-H", f"{n}: {v}")]
        # Let the shell expand the token so that it is never printed.
        token = ' -H "X-Nomad-Token: $NOMAD_TOKEN"' if call.client.settings.token else ""
        say(shlex.join([*words, url]) + token)
        return 0
    response = call.client.raw(method, path, data=data, query=query, headers=headers)
    if options.on("verbose"):
        head = [f"< HTTP {response.status}", *(f"< {n}: {v}" for n, v in response.headers.items())]
        warn("\n".join(head))
    if response.status >= 400 and not response.body:
        warn(
            f"The agent returned HTTP {response.status} with an empty body. Check that the path exists."
        )
    if sys.stdout.isatty():
        say(response.body.decode("utf-8", "replace"))
        return 0 if response.status < 400 else 1
    sys.stdout.buffer.write(response.body)
    sys.stdout.buffer.flush()
    return 0 if response.status < 400 else 1


def _parse_bool(flag: str, word: str) -> bool:
    if word.lower() not in ("true", "false"):
        raise UsageError(f'-{flag} must be true or false, not "{word}"')
    return word.lower() == "true"


def _header(line: str) -> tuple[str, str]:
    name, colon, value = line.partition(":")
    if not colon:
        raise UsageError(f'A header must have the form "Name: value", not "{line}"')
    return name.strip(), value.strip()
