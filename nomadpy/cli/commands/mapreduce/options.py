"""Validates the `mapreduce` flags and converts them to a run. Flags shared with Hadoop Streaming keep their names."""

import codecs
import contextlib
from pathlib import Path

from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.cli.core.flags import Flag, Options, many, number, text
from nomadpy.config.byte_sizes import parse_size
from nomadpy.hcl.durations import duration_or_none
from nomadpy.mapreduce import splits
from nomadpy.mapreduce.coordinator import Run
from nomadpy.mapreduce.job import Workers
from nomadpy.mapreduce.worker.protocol import Recipe
from nomadpy.mapreduce.worker.records import SORT_FIELD
from nomadpy.runtime.entropy import SystemEntropy

MAX_WORKERS = 40
"""Each uses two connections, and an agent allows 100 per address."""
MAX_REDUCERS = 1_000
_MEBIBYTE = 1024 * 1024

FLAGS = (
    many("input", "A local input file, directory, or glob pattern. Can be repeated.", "path"),
    text("output", "The output directory, which must not already exist.", "path"),
    text(
        "mapper",
        "The mapper command, run with /bin/sh. By default, lines pass through unchanged.",
        "command",
    ),
    text("combiner", "A command that aggregates each map task's sorted output.", "command"),
    text(
        "reducer",
        "The reducer command, which receives lines sorted by key. Use NONE for a map-only job.",
        "command",
    ),
    number(
        "numReduceTasks",
        "The number of reducers and output files. With 0, the map tasks write the output. Defaults to 1.",
    ),
    many("file", "A file to copy to the commands' working directory. Can be repeated.", "path"),
    text(
        "files",
        "A comma-separated list of files to copy to the commands' working directory.",
        "paths",
    ),
    many("cmdenv", "An environment variable for the commands. Can be repeated.", "name=value"),
    text("separator", "The field separator character. Defaults to a tab.", "character"),
    number("key-fields", "The number of fields in the key. Defaults to 1."),
    number(
        "partition-fields",
        "The number of key fields used to choose a reducer. Defaults to all of them.",
    ),
    text(
        "sort-by",
        "The key fields to sort by, such as 1,2nr. Add n for numeric order and r for reverse order.",
        "fields",
    ),
    text("split-size", "The input size for each map task. Defaults to 16MiB.", "size"),
    text(
        "sort-memory",
        "The memory a sort can use before spilling to disk. Defaults to a quarter of -memory.",
        "size",
    ),
    number("attempts", "The number of times a task can fail before the run fails. Defaults to 4."),
    number("allow-exit", "A nonzero exit code to treat as success, such as 1 for grep.", "code"),
    text(
        "timeout",
        "How long a command can run without making progress. Use 0s for no limit. Defaults to 10m.",
        "duration",
    ),
    Flag("speculative", "Start a backup attempt for slow tasks. Defaults to true."),
    text("name", "The job ID prefix. Defaults to mapreduce.", "name"),
    number("workers", "The number of worker allocations. Defaults to 3."),
    text(
        "driver",
        "The task driver for workers. Defaults to exec, or to docker if -image is set.",
        "driver",
    ),
    text("image", "The container image for workers. It must include Python and /bin/sh.", "image"),
    text(
        "python", "The Python interpreter for workers (3.9 or later). Defaults to python3.", "path"
    ),
    number("cpu", "CPU per worker, in MHz. Defaults to 500."),
    number("memory", "Memory per worker, in MiB. Defaults to 512."),
    number("disk", "Disk per worker, in MiB. Defaults to 2048."),
    text("node-pool", "The node pool to run workers in.", "pool"),
    many(
        "datacenter",
        "A datacenter to run workers in. Can be repeated. Defaults to all datacenters.",
        "name",
    ),
    text("wait", "How long to wait when no workers are available. Defaults to 5m.", "duration"),
)


def run_of(options: Options) -> Run:
    """Build a run from the flags. Raises CliError, OSError, or InvalidRequestError for invalid input."""
    workers = _workers(options)
    recipe = _recipe(options, workers.memory_mb)
    files = splits.input_files(options.many("input"))
    cut = splits.cut(files, _bytes(options, "split-size", 16 * _MEBIBYTE))
    useful = min(workers.number, max(len(cut), recipe.reducers, 1))
    return Run(
        recipe=recipe,
        workers=workers._replace(number=useful),
        splits=cut,
        files=_files(options),
        environment=_environment(options),
        wait_s=_seconds(options, "wait", "5m"),
    )


def bounded(options: Options, name: str, default: int, least: int, most: int) -> int:
    """Return an integer flag's value. Raises UsageError if it is out of range."""
    value = options.number(name)
    if value is not None and not least <= value <= most:
        raise _invalid(options, name, f"use a value from {least} to {most}")
    return default if value is None else value


def _recipe(options: Options, memory_mb: int) -> Recipe:
    reducers = bounded(options, "numReduceTasks", 1, 0, MAX_REDUCERS)
    key_fields = bounded(options, "key-fields", 1, 1, 100)
    separator = options.text("separator", "\t").replace("\\t", "\t")
    if len(separator) != 1 or separator in "\r\n":
        raise _invalid(options, "separator", "use a single character other than a line ending")
    for field in filter(None, options.text("sort-by").split(",")):
        match = SORT_FIELD.fullmatch(field)
        if match is None or int(match[1]) > key_fields:
            raise _invalid(
                options, "sort-by", "use field numbers within -key-fields, such as 1,2nr"
            )
    return Recipe(
        mapper=options.text("mapper"),
        combiner=options.text("combiner"),
        reducer=options.text("reducer"),
        reducers=0 if options.text("reducer") == "NONE" else reducers,
        separator=separator,
        key_fields=key_fields,
        partition_fields=bounded(options, "partition-fields", 0, 1, key_fields),
        sort_by=options.text("sort-by"),
        sort_bytes=_bytes(options, "sort-memory", memory_mb * _MEBIBYTE // 4),
        timeout_s=_seconds(options, "timeout", "10m"),
        exit_codes=(0, bounded(options, "allow-exit", 0, 0, 125)),
    )


def _workers(options: Options) -> Workers:
    image = options.text("image")
    driver = options.text("driver", "docker" if image else "exec")
    if bool(image) != (driver == "docker"):
        raise UsageError("The docker driver requires -image, and other drivers do not accept it")
    return Workers(
        job_id=f"{options.text('name', 'mapreduce')}-{SystemEntropy().uuid()[:8]}",
        number=bounded(options, "workers", 3, 1, MAX_WORKERS),
        driver=driver,
        image=image,
        python=options.text("python", "python3"),
        cpu_mhz=bounded(options, "cpu", 500, 1, 10**6),
        memory_mb=bounded(options, "memory", 512, 64, 10**7),
        disk_mb=bounded(options, "disk", 2048, 10, 10**9),
        node_pool=options.text("node-pool"),
        datacenters=options.many("datacenter"),
    )


def _files(options: Options) -> list[Path]:
    by_name: dict[str, Path] = {}
    for path in map(Path, filter(None, [*options.many("file"), *options.text("files").split(",")])):
        if not path.is_file():
            raise CliError(f"-file {path}: not found or not a regular file.")
        if not by_name.setdefault(path.name, path).samefile(path):
            raise CliError(
                f"-file {path}: {by_name[path.name]} has the same name. Rename one of them."
            )
        with path.open("rb") as file:
            line = file.readline(256)
        if line.startswith(codecs.BOM_UTF8 + b"#!") or (line[:2] == b"#!" and b"\r" in line):
            raise CliError(
                f"-file {path}: Linux cannot run a script that has CRLF line endings or a byte order "
                "mark. Convert it with dos2unix."
            )
    return list(by_name.values())


def _environment(options: Options) -> dict[str, str]:
    pairs = [value.partition("=") for value in options.many("cmdenv")]
    if not all(name and equals for name, equals, _ in pairs):
        raise UsageError("invalid value for flag -cmdenv: use NAME=VALUE")
    return {name: value for name, _, value in pairs}


def _bytes(options: Options, name: str, default: int) -> int:
    with contextlib.suppress(ValueError, OverflowError):
        if (size := parse_size(options.text(name, str(default)))) >= 1024:
            return size
    raise _invalid(options, name, "use a size of at least 1KiB, such as 64MiB")


def _seconds(options: Options, name: str, default: str) -> float:
    nanoseconds = duration_or_none(options.text(name, default))
    if nanoseconds is None or nanoseconds < 0:
        raise _invalid(options, name, "use a duration such as 90s or 10m")
    return nanoseconds / 1e9


def _invalid(options: Options, name: str, advice: str) -> UsageError:
    return UsageError(f'invalid value "{options.text(name)}" for flag -{name}: {advice}')
