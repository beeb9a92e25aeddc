"""The flags of `mapreduce`, checked and turned into a run. Those that Hadoop streaming has keep their names."""

from __future__ import annotations

import codecs
import contextlib
from pathlib import Path

from nomadpy.cli.errors import CliError, UsageError
from nomadpy.cli.flags import Flag, Options, many, number, text
from nomadpy.cli.mapreduce.coordinator import Run
from nomadpy.cli.output import parse_duration
from nomadpy.config.byte_sizes import parse_size
from nomadpy.entropy import SystemEntropy
from nomadpy.mapreduce import splits
from nomadpy.mapreduce.job import Workers
from nomadpy.mapreduce.worker.protocol import Recipe
from nomadpy.mapreduce.worker.records import SORT_FIELD

MAX_WORKERS = 40
"""Each takes two connections, and an agent allows 100 from one address."""
MAX_REDUCERS = 1_000
_MEBIBYTE = 1024 * 1024

FLAGS = (
    many("input", "A file, folder or pattern of this machine. Repeatable.", "path"),
    text("output", "The folder for the result; it must not exist.", "path"),
    text("mapper", "A command for /bin/sh; without it, lines pass as they are.", "command"),
    text("combiner", "A command that shortens the sorted output of each map.", "command"),
    text("reducer", "A command that gets lines sorted by key; NONE for maps only.", "command"),
    number("numReduceTasks", "How many reducers and parts; 1. With 0, maps write the parts."),
    many("file", "A file for the commands' working directory. Repeatable.", "path"),
    text("files", "Several such files, with commas between them.", "paths"),
    many("cmdenv", "A variable of the commands. Repeatable.", "name=value"),
    text("separator", "The character between the fields of a line; a tab.", "character"),
    number("key-fields", "How many fields are the key; 1."),
    number("partition-fields", "How many fields of the key choose the reducer; all."),
    text("sort-by", "Fields of the key to sort by, n as numbers, r reversed: 1,2nr.", "fields"),
    text("split-size", "The input of one map; 16MiB.", "size"),
    text("sort-memory", "What a sort holds before it spills; a quarter of -memory.", "size"),
    number("attempts", "The run fails when one task has failed so often; 4."),
    number("allow-exit", "An exit code that means success besides 0, such as 1 of grep.", "code"),
    text("timeout", "How long a command may make no progress; 10m, 0s for ever.", "duration"),
    Flag("speculative", "Start a second attempt of a slow task (the default)."),
    text("name", "The start of the job's id; mapreduce.", "name"),
    number("workers", "How many allocations work at once; 3."),
    text("driver", "The workers' task driver; exec, or docker with -image.", "driver"),
    text("image", "An image with Python and /bin/sh for the workers.", "image"),
    text("python", "The workers' Python, 3.9 or newer; python3.", "path"),
    number("cpu", "MHz of each worker; 500."),
    number("memory", "MiB of memory of each worker; 512."),
    number("disk", "MiB of disk of each worker; 2048."),
    text("node-pool", "The node pool of the workers.", "pool"),
    many("datacenter", "A datacenter for the workers; all. Repeatable.", "name"),
    text("wait", "How long the run may be without any worker; 5m.", "duration"),
)


def run_of(options: Options) -> Run:
    """Raises CliError, InvalidRequestError for the input, OSError."""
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
    """A number flag. Raises UsageError outside its bounds."""
    value = options.number(name)
    if value is not None and not least <= value <= most:
        raise _invalid(options, name, f"use {least} to {most}")
    return default if value is None else value


def _recipe(options: Options, memory_mb: int) -> Recipe:
    reducers = bounded(options, "numReduceTasks", 1, 0, MAX_REDUCERS)
    key_fields = bounded(options, "key-fields", 1, 1, 100)
    separator = options.text("separator", "\t").replace("\\t", "\t")
    if len(separator) != 1 or separator in "\r\n":
        raise _invalid(options, "separator", "use one character that ends no line")
    for field in filter(None, options.text("sort-by").split(",")):
        found = SORT_FIELD.fullmatch(field)
        if found is None or int(found[1]) > key_fields:
            raise _invalid(options, "sort-by", "name fields within -key-fields, such as 1,2nr")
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
        raise UsageError("The driver docker needs -image, and no other driver takes one")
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
    found: dict[str, Path] = {}
    for path in map(Path, filter(None, [*options.many("file"), *options.text("files").split(",")])):
        if not path.is_file():
            raise CliError(f"-file {path}: there is no regular file of this name.")
        if not found.setdefault(path.name, path).samefile(path):
            raise CliError(f"-file {path}: {found[path.name]} has the same name. Rename one.")
        with path.open("rb") as file:
            line = file.readline(256)
        if line.startswith(codecs.BOM_UTF8 + b"#!") or (line[:2] == b"#!" and b"\r" in line):
            raise CliError(
                f"-file {path}: Linux cannot start a script with CRLF line ends or a byte order mark. "
                "Convert it with dos2unix."
            )
    return list(found.values())


def _environment(options: Options) -> dict[str, str]:
    pairs = [given.partition("=") for given in options.many("cmdenv")]
    if not all(name and equals for name, equals, _ in pairs):
        raise UsageError("invalid value for flag -cmdenv: write NAME=VALUE")
    return {name: value for name, _, value in pairs}


def _bytes(options: Options, name: str, default: int) -> int:
    with contextlib.suppress(ValueError, OverflowError):
        if (size := parse_size(options.text(name, str(default)))) >= 1024:
            return size
    raise _invalid(options, name, "use a size of at least 1KiB, such as 64MiB")


def _seconds(options: Options, name: str, default: str) -> float:
    nanoseconds = parse_duration(options.text(name, default))
    if nanoseconds is None or nanoseconds < 0:
        raise _invalid(options, name, "use a duration such as 90s or 10m")
    return nanoseconds / 1e9


def _invalid(options: Options, name: str, advice: str) -> UsageError:
    return UsageError(f'invalid value "{options.text(name)}" for flag -{name}: {advice}')
