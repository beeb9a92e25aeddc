"""The `chaos` command, which injects faults while probing a service and reports the impact of each one."""

from nomadpy.cli.commands.node.faults import FORMS
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.flags import Flag, many, number, text
lazy from nomadpy.cli.commands import chaos_cluster, chaos_run

NO_VERDICT = 3


@command(
    "chaos [options] [<stack>]",
    "Inject faults while sending requests to your application. For each fault, report the failed requests, "
    "the latency, the recovery time, and what seems to be wrong.\n\n"
    "By default, this tests the project in the current directory, or the named stack or job. It probes the routes "
    "and published ports, and runs every fault on every service, after showing the plan. It finds only what "
    "its requests exercise. Options can be saved in nomadpy-chaos.yaml, next to the Compose file.\n\n"
    "The service faults are kill=TARGET, freeze=TARGET, slow=200ms:TARGET, loss=30%:TARGET, cut=TARGET, "
    "cut-to=TARGET, cut-from=TARGET, reset=TARGET, dns=TARGET and deploy=TARGET. TARGET is a service or job "
    "(db), one replica (web#0), one port (db:5432), or one "
    "caller's link (web/db), which can lead outside the cluster (web/api.example.com:443). "
    "split=web+db#0/db#1 partitions services or replicas into groups. With -preview, power-cut=TARGET "
    "kills it and discards its unsynced writes, and volume-full=TARGET fills its volumes.\n\n"
    "With -explore, it instead records the calls that each request makes on a preview, and repeats the request "
    "while failing each call in each way. It also resends requests, races them, and fails their fallbacks. "
    "-replay repeats one of its findings.\n\n"
    "A custom fault is a pair of shell commands: one starts it and one stops it. "
    "The stop command always runs, even if you press Ctrl-C or this command is killed.\n\n"
    f"If the cluster allows it, nodes can also inject {FORMS}.\n\n"
    "Exit codes:\n\n"
    "  0  The application recovered from every fault that was tested.\n"
    "  1  It did not recover, missed an objective, dropped requests in a deploy,\n"
    "     or was inconsistent, or -abort-if stopped the run.\n"
    "  2  A fault failed to start, tested nothing, or may still be active.\n"
    "  3  No verdict: invalid options, no response before the first fault, an\n"
    "     inconclusive workload, or an interrupted run.",
    flags=(
        Flag("yes", "Do not ask for confirmation."),
        Flag("dry-run", "Show the plan, try the GET probes, and exit."),
        Flag("preview", "Deploy a temporary copy of the Compose project, test it, and remove it."),
        Flag(
            "explore",
            "On a preview, fail each call that the requests make, resend and race the requests, and check the data afterward. "
            "This lowers the defaults of -timeout (10s), -settle (1.5s), -verify-timeout and -recovery-timeout (30s).",
        ),
        text(
            "setup",
            "With -explore, a shell command or a request that prepares the empty preview, for up to 10m.",
            "command",
        ),
        Flag("with-kills", "With -explore, also kill the caller after each call. This is slow."),
        many(
            "replay",
            "Try only this failure from -explore, such as 'lose-reply=web/pay POST /charge'. Can be repeated.",
            "failure",
        ),
        many(
            "allow-outside",
            'A job, host name or CIDR block that the preview may connect to, or "network" for all of them. '
            '"commands" accepts shell commands that do not use the preview\'s address. Can be repeated.',
            "destination",
        ),
        many(
            "header",
            "A header for every request, which may contain $CHAOS_ID. Can be repeated.",
            "name: value",
        ),
        many("cookie", "A cookie for every request. Can be repeated.", "name=value"),
        many(
            "expect-body",
            "Text that the responses to a probed path must contain. Can be repeated.",
            "/path: text",
        ),
        text(
            "traffic",
            "A test suite or load tool to run repeatedly against $CHAOS_URL, for up to 10m each time. "
            "Each run counts as a request, which fails unless it exits with 0.",
            "command",
        ),
        text(
            "settle",
            "How long replicas get to converge before -verify runs again. Defaults to 30s.",
            "duration",
        ),
        many("f", "A Compose file or job file, as for `up`. Can be repeated.", "path"),
        many(
            "require",
            "An objective for each fault, such as 'recovery < 10s', 'p99 < 500ms' or 'max < 5s', or for some, "
            "such as 'kill=web: errors < 5%' or 'deploy: errors = 0'. Can be repeated.",
            "objective",
        ),
        text(
            "recovery-timeout",
            "How long to wait for recovery after a fault. Defaults to 1m with service faults, node faults or -invariant.",
            "duration",
        ),
        many(
            "probe",
            "A URL, /PATH or SERVICE/PATH to request. For other methods, use 'POST /PATH BODY'. Can be repeated.",
            "request",
        ),
        many(
            "probe-command",
            "A shell command that runs like a probe, and exits with 0 on success. Can be repeated.",
            "name: command",
        ),
        text(
            "write",
            "A shell command that stores the 64-bit integer $CHAOS_ID in your application, and exits with 0 "
            "once that is acknowledged, or a request such as 'POST /orders id=$CHAOS_ID'. "
            "It runs like a probe, with -rate and -timeout.",
            "command",
        ),
        text(
            "verify",
            "A shell command that prints every stored ID, one per line, or a request such as 'GET /orders'. "
            "The run fails if an acknowledged write is missing or a write is duplicated.",
            "command",
        ),
        text(
            "invariant",
            "A shell command that exits with 0, or a URL or request such as 'GET /audit' that succeeds, if your "
            "data is consistent. It is checked before the first fault, after each recovery and at the end.",
            "command",
        ),
        text(
            "verify-timeout",
            "How long to repeat -verify or -invariant while it fails or writes are missing. Defaults to 2m.",
            "duration",
        ),
        text(
            "rate",
            "Requests per second for each probe. Requests are sent without waiting for earlier "
            "responses. Defaults to 10.",
            "num",
        ),
        text(
            "timeout",
            "The timeout for each request. Defaults to 15s for a stack or job, and otherwise 5s.",
            "duration",
        ),
        text(
            "expect",
            "The HTTP status codes that count as success, such as 200,204. Defaults to any code below 400.",
            "statuses",
        ),
        many(
            "fault-start",
            "A fault name and the command that starts it, as 'NAME: COMMAND'.",
            "name: command",
        ),
        many(
            "fault-stop",
            "A fault name and the command that stops it, as 'NAME: COMMAND'.",
            "name: command",
        ),
        many(
            "fault",
            "Run only this fault, such as cut=db, or this kind on every service, such as kill. Without a stack or "
            "job, a node fault to inject at random times, such as partition=leader. Can be repeated.",
            "fault",
        ),
        text(
            "schedule",
            "When to inject each fault, such as cut=db@10s+5s, NAME@20s. Faults last 5s by default, and a kill with a duration keeps its tasks down. "
            "NAME@20s+done waits for a custom fault's start command to exit.",
            "schedule",
        ),
        number(
            "seed",
            "The random seed used to generate a schedule when -schedule is not set. "
            "Reuse a seed to repeat a run.",
            "number",
        ),
        text(
            "time-limit",
            "The duration of the run. Defaults to 10s longer than the schedule, or 1m without a schedule. "
            "For a stack or job without -schedule, this draws overlapping faults from -seed. "
            "With -explore, it limits all trials. By default, only those other than single failures are limited, to 5m.",
            "duration",
        ),
        many(
            "abort-if",
            "Stop all faults and exit when a condition is met, such as 'errors > 5 %', 'errors > 5 % "
            "over 30s', or 'p99 > 500ms'. The default window is 10s.",
            "condition",
        ),
        text(
            "workload",
            "Also run a read/write workload against the servers and check it for consistency: "
            "register, counter, append, jobs-set, lock, blocking, kv-register, or kv-lock.",
            "name",
        ),
        Flag(
            "stale",
            "Allow stale reads in the workload, to show what an API client that uses ?stale can observe.",
        ),
        text(
            "clean",
            "Remove the data that an earlier -workload run wrote under chaos/RUN, and exit.",
            "run",
        ),
        text("report", "Also write an HTML report with charts to this file.", "path"),
        text("junit", "Also write the results to this file as JUnit XML.", "path"),
        JSON,
    ),
    operands=(0, 1),
    examples=(
        "nomadpy chaos",
        "nomadpy chaos -explore -probe 'POST /orders id=$CHAOS_ID' -invariant 'GET /audit'",
        "nomadpy chaos -yes -schedule 'cut=db@5s+10s' -require 'recovery < 10s' shop",
    ),
    error_status=NO_VERDICT,
)
def chaos(call: Call) -> int:
    """Inject faults to test a service's resilience."""
    if "clean" in call.options.given:
        chaos_cluster.clean(call)
        return 0
    return chaos_run.run(call)
