"""The `mapreduce` command, which starts the workers, coordinates them, and publishes the output atomically."""

import contextlib
import os
import signal
import tempfile
from collections.abc import Iterator
from pathlib import Path

from nomadpy.api_client.client import Client, escaped
from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.api_client.namespaces import requires_group_network
from nomadpy.cli.commands.mapreduce.options import FLAGS, bounded, run_of
from nomadpy.cli.core.command import JSON, Call, command
from nomadpy.cli.core.output import say, section, table, warn
from nomadpy.mapreduce.coordinator import Coordinator, Run
from nomadpy.mapreduce.job import LEASE_S, Workers, job_of
from nomadpy.mapreduce.schedule import Schedule
from nomadpy.mapreduce.session import SILENCE_S
from nomadpy.runtime.errors import DefiniteError


@command(
    "mapreduce [options]",
    "Run a MapReduce job on the cluster over local files, in the style of Hadoop Streaming.\n\n"
    "The mapper and reducer read lines from stdin and write lines to stdout. "
    "The key is the text before the first tab. This command coordinates the run, so interrupting it "
    "stops the run.",
    flags=(*FLAGS, JSON),
)
def mapreduce(call: Call) -> int:
    """Run a MapReduce job over a set of files."""
    options = call.options
    if not (options.many("input") and options.text("output")):
        raise UsageError("Both -input and -output are required")
    output = Path(options.text("output"))
    if os.path.lexists(output):
        raise CliError(
            f"Output directory {output} already exists. Rename it or choose a different one."
        )
    try:
        run = run_of(options)
    except DefiniteError as error:
        raise CliError(error.message) from error
    schedule = Schedule(
        len(run.splits),
        run.recipe.reducers,
        max_attempts=bounded(options, "attempts", 4, 1, 100),
        speculative=options.given.get("speculative", True),
    )
    try:
        _execute(Client(call.client.settings, answer_s=SILENCE_S), run, schedule, output)
    except (DefiniteError, OSError) as error:
        raise CliError(f"The run failed, and {output} was not written: {error}") from error
    _show(call, run.workers.job_id, schedule.counters(), output)
    return 0


def _execute(client: Client, run: Run, schedule: Schedule, output: Path) -> None:
    output.parent.mkdir(parents=True, exist_ok=True)
    with (
        tempfile.TemporaryDirectory(
            prefix=".mapreduce-", dir=output.parent, ignore_cleanup_errors=True
        ) as directory,
        _running(client, run.workers),
    ):
        Coordinator(client, run, schedule, Path(directory), warn).complete()
        result = Path(directory, "result")
        result.mkdir()
        for task in schedule.last_tasks:
            assert task.result is not None
            Path(directory, task.result.name).rename(result / f"part-{task.index:05}")
        (result / "_SUCCESS").touch()
        result.rename(output)


@contextlib.contextmanager
def _running(client: Client, workers: Workers) -> Iterator[None]:
    bridge = requires_group_network(client, client.settings.namespace or "default")
    client.put("/v1/jobs", {"Job": job_of(workers, bridge=bridge)}, doing="registering the workers")
    before = signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        warn(f"Job {workers.job_id}")
        yield
    finally:
        signal.signal(signal.SIGTERM, before)
        # An interrupt may have left the original connection in the middle of a request.
        fresh = Client(client.settings, answer_s=SILENCE_S)
        try:
            fresh.delete(f"/v1/job/{escaped(workers.job_id)}", doing="stopping the workers")
        except CliError as error:
            warn(f"{error}\nThe workers will exit on their own after {LEASE_S}s.")


def _show(call: Call, job_id: str, counters: dict[str, int], output: Path) -> None:
    groups: dict[str, dict[str, int]] = {}
    for key, value in counters.items():
        group, _, name = key.partition(",")
        groups.setdefault(group, {})[name] = value
    if not call.formatted({"JobID": job_id, "Output": str(output), "Counters": groups}):
        say(f"Output written to {output}.")
        rows = [
            (group, *counter)
            for group, group_counters in groups.items()
            for counter in group_counters.items()
        ]
        section("Counters", table("Group|Counter|Value", rows))
