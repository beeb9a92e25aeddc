"""The log follower against a fake daemon that keeps every message, with agent crashes at any point."""

import asyncio
import threading
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nomadpy.agent.drivers.docker.driver import _Task
from nomadpy.agent.drivers.docker.engine import LogFrame, _FramedLog, _TerminalLog, parse_timestamp
from nomadpy.agent.drivers.docker.log_pacing import LogPacer
from nomadpy.agent.drivers.docker.logs import LogFollower
from nomadpy.agent.drivers.supervisor.rotation import indexes
from nomadpy.runtime.clock import SystemClock
from tests.support.task_logs import NOON, SECOND, LogNode

BASE_NS = 1_795_393_293_000_000_000


class FakeLogSource:
    """Yields batches of messages starting at `since`, and kills the agent after `dies_after` batches."""

    def __init__(self, frames: list[LogFrame], batch: int, dies_after: int | None) -> None:
        self.frames = frames
        self.batch = batch
        self.dies_after = dies_after

    async def logs(self, container: str, *, since_ns: int, tty: bool) -> AsyncIterator[Any]:
        frames = [f for f in self.frames if f.timestamp_ns >= since_ns]
        for number, start in enumerate(range(0, len(frames), self.batch)):
            if self.dies_after is not None and number >= self.dies_after:
                raise KilledError
            yield frames[start : start + self.batch]

    async def inspect(self, container: str) -> dict[str, Any]:
        return {"State": {"Running": False}}


class KilledError(BaseException):
    """Simulates an agent crash."""


def text(directory: Path, stream: str) -> str:
    prefix = str(directory / f"t.{stream}")
    return "".join(Path(f"{prefix}.{n}").read_text() for n in indexes(prefix))


@pytest.mark.parametrize(
    ("numbers", "stamps"),
    [
        # The daemon repeats some messages when it rotates its files.
        ([0, 1, 2, 3, 2, 3, 4], [0, 5, 7, 9, 7, 9, 12]),
        ([0, 1, 2, 3, 1, 2, 3, 4], [0, 5, 5, 9, 5, 5, 9, 12]),
        # The clock of the host was set back.
        ([0, 1, 2, 3, 4], [100, 105, 3, 8, 106]),
    ],
)
def test_messages_that_the_daemon_repeats_are_written_once(
    tmp_path: Path, numbers: list[int], stamps: list[int]
) -> None:
    frames = [
        LogFrame("stdout", BASE_NS + stamp, f"{number}\n".encode())
        for number, stamp in zip(numbers, stamps, strict=True)
    ]
    position = str(tmp_path / "state/position")
    LogFollower.begin(str(tmp_path / "t"), position)
    follower = LogFollower(
        FakeLogSource(frames, 2, None),  # type: ignore[arg-type]
        SystemClock(),
        container="c",
        tty=False,
        prefix=str(tmp_path / "t"),
        max_files=9,
        max_bytes=9999,
        position_path=position,
    )
    asyncio.run(follower.run())
    assert text(tmp_path, "stdout").split() == list("01234")


class LateLogSource(FakeLogSource):
    """Ends the first stream after `on_time` messages, as Docker may when the container exits."""

    def __init__(self, frames, on_time):
        super().__init__(frames[:on_time], 9, None)
        self.all_frames = frames

    async def inspect(self, container):
        self.frames = self.all_frames
        return await super().inspect(container)


@pytest.mark.parametrize(
    ("stamps", "on_time"),
    [
        pytest.param([BASE_NS], 0, id="only-message"),
        pytest.param([BASE_NS, BASE_NS + 1], 1, id="last-message"),
        pytest.param([0, 0], 0, id="late-without-timestamps"),
        pytest.param([0, 0], 2, id="on-time-without-timestamps"),
        pytest.param([], 0, id="no-output"),
    ],
)
def test_output_is_complete_if_the_stream_ends_early(tmp_path, stamps, on_time):
    frames = [LogFrame("stdout", stamp, b"%d\n" % number) for number, stamp in enumerate(stamps)]
    position = str(tmp_path / "state/position")
    LogFollower.begin(str(tmp_path / "t"), position)
    follower = LogFollower(
        LateLogSource(frames, on_time),
        SystemClock(),
        container="c",
        tty=False,
        prefix=str(tmp_path / "t"),
        max_files=9,
        max_bytes=9999,
        position_path=position,
    )
    asyncio.run(follower.run())
    assert text(tmp_path, "stdout").split() == [str(number) for number in range(len(stamps))]


def test_output_that_is_copied_later_keeps_the_time_docker_recorded(tmp_path: Path) -> None:
    node = LogNode(tmp_path)
    logs = node.logs(node.place())
    frames = [
        LogFrame("stdout", NOON, b"one\n"),
        LogFrame("stderr", NOON + SECOND, b"two\n"),
        LogFrame("stdout", NOON + 2 * SECOND, b"three, in "),
        LogFrame("stdout", NOON + 2 * SECOND, b"two messages\n"),
    ]
    position = str(logs.parents[1] / ".nomadpy" / "main.docker-log")
    LogFollower.begin(str(logs / "main"), position)
    follower = LogFollower(
        FakeLogSource(frames, 9, None),  # type: ignore[arg-type]
        SystemClock(),
        container="c",
        tty=False,
        prefix=str(logs / "main"),
        max_files=9,
        max_bytes=9999,
        position_path=position,
    )
    asyncio.run(follower.run())
    assert [(line["Time"][11:19], line["Message"]) for line in node.search().lines()] == [
        ("12:00:00", "one"),
        ("12:00:01", "two"),
        ("12:00:02", "three, in two messages"),
    ]


@pytest.mark.slow
@settings(max_examples=40, deadline=None)
@given(
    steps=st.lists(
        st.tuples(st.sampled_from(["stdout", "stderr"]), st.integers(0, 2), st.integers(0, 12)),
        max_size=40,
    ),
    deaths=st.lists(st.tuples(st.integers(1, 5), st.integers(0, 6), st.booleans()), max_size=5),
    max_bytes=st.integers(min_value=8, max_value=60),
)
def test_agent_crashes_never_lose_or_duplicate_messages(
    tmp_path_factory: pytest.TempPathFactory,
    steps: list[tuple[str, int, int]],
    deaths: list[tuple[int, int, bool]],
    max_bytes: int,
) -> None:
    directory = tmp_path_factory.mktemp("logs")
    stamp, frames = BASE_NS, []
    for number, (stream, pause, width) in enumerate(steps):
        stamp += pause
        frames.append(LogFrame(stream, stamp, f"{number}{'x' * width}\n".encode()))
    position = str(directory / "state/position")
    (directory / "t.stdout.0").write_text("earlier\n")
    LogFollower.begin(str(directory / "t"), position)

    def follow(batch: int, dies_after: int | None, loses_state: bool) -> None:
        follower = LogFollower(
            FakeLogSource(frames, batch, dies_after),  # type: ignore[arg-type]
            SystemClock(),
            container="c",
            tty=False,
            prefix=str(directory / "t"),
            max_files=1000,
            max_bytes=max_bytes,
            position_path=position,
        )
        saved = Path(position).read_bytes()
        before = len(list(directory.iterdir()))
        try:
            asyncio.run(follower.run())
        except KilledError:
            # SIGKILL leaves the last saved position, which lags behind unless a file was rotated.
            if loses_state and len(list(directory.iterdir())) == before:
                Path(position).write_bytes(saved)

    for batch, dies_after, loses_state in deaths:
        follow(batch, dies_after, loses_state)
    follow(3, None, False)
    for stream in ("stdout", "stderr"):
        expected = "".join(f.data.decode() for f in frames if f.stream == stream)
        assert text(directory, stream) == ("earlier\n" if stream == "stdout" else "") + expected


@given(st.binary(max_size=30), st.lists(st.integers(1, 9), max_size=20))
def test_framed_messages_survive_any_chunking(data: bytes, cuts: list[int]) -> None:
    message = b"2026-11-23T06:40:45.488790819Z " + data
    raw = b"".join(bytes([n, 0, 0, 0]) + len(message).to_bytes(4, "big") + message for n in (1, 2))
    parser, parsed = _FramedLog(), []
    for cut in [*cuts, len(raw)]:
        parsed += parser.feed(raw[:cut])
        raw = raw[cut:]
    assert [(f.stream, f.data) for f in parsed] == [("stdout", data), ("stderr", data)]
    assert {f.timestamp_ns for f in parsed} == {parse_timestamp("2026-11-23T06:40:45.488790819Z")}


def test_times_are_exact_to_the_nanosecond() -> None:
    assert parse_timestamp("2026-11-23T00:21:33.848282077Z") == 1_795_393_293_848_282_077
    assert parse_timestamp("2026-11-23T00:21:33Z") == 1_795_393_293_000_000_000
    assert parse_timestamp("2026-11-23T00:21:33.5Z") == 1_795_393_293_500_000_000
    # The `local` log driver reports the daemon's local time.
    assert parse_timestamp("2026-11-23T05:51:33.5+05:30") == 1_795_393_293_500_000_000
    with pytest.raises(ValueError):
        parse_timestamp("yesterday")


@given(st.lists(st.integers(1, 90), min_size=1, max_size=9), st.integers(1, 50))
def test_a_long_tty_line_has_no_embedded_timestamps(sizes: list[int], chunk: int) -> None:
    stamp = b"2026-11-23T05:51:33.123456789+05:30 "
    parts = [bytes([97 + n]) * size for n, size in enumerate(sizes)]
    raw = b"".join(stamp + part for part in parts) + b"\r\n" + stamp + b"next\r\n"
    parser, parsed = _TerminalLog(), []
    for start in range(0, len(raw), chunk):
        parsed += parser.feed(raw[start : start + chunk])
    assert [f.data for f in parsed] == [*parts[:-1], parts[-1] + b"\r\n", b"next\r\n"]
    assert len({f.timestamp_ns for f in parsed}) == 1


def test_timestamps_are_stripped_from_tty_lines() -> None:
    parser = _TerminalLog()
    frames = parser.feed(b"2026-11-23T00:21:33Z one\r\n2026-11-23T00:21:3")
    frames += parser.feed(b"4Z two")
    frames += parser.end()
    assert [f.data for f in frames] == [b"one\r\n", b"two"]
    assert parser.end() == []


@pytest.mark.parametrize("tty", [False, True])
def test_an_error_of_the_daemon_is_not_output_and_repeats_no_line(
    tmp_path: Path, tty: bool
) -> None:
    messages = [(1, b"2026-11-23T00:21:33Z one\n"), (3, b"Error grabbing logs: unexpected EOF\n")]
    raw = b"".join(
        data if tty else bytes([stream, 0, 0, 0]) + len(data).to_bytes(4, "big") + data
        for stream, data in messages
    )
    frames = (_TerminalLog() if tty else _FramedLog()).feed(raw)
    position = str(tmp_path / "state/position")
    LogFollower.begin(str(tmp_path / "t"), position)
    for _agent in range(2):
        follower = LogFollower(
            FakeLogSource(frames, 2, None),  # type: ignore[arg-type]
            SystemClock(),
            container="c",
            tty=tty,
            prefix=str(tmp_path / "t"),
            max_files=9,
            max_bytes=1000,
            position_path=position,
        )
        asyncio.run(follower.run())
    assert text(tmp_path, "stdout") == "one\n"


def test_a_canceled_follower_closes_its_files_after_the_write_in_progress(tmp_path):
    source, position = (
        FakeLogSource([LogFrame("stdout", BASE_NS, b"0\n")], 1, None),
        str(tmp_path / "p"),
    )
    follower = LogFollower(
        source,
        SystemClock(),
        container="c",
        tty=False,
        prefix=str(tmp_path / "t"),
        max_files=9,
        max_bytes=9999,
        position_path=position,
    )
    started, resume, write = threading.Event(), threading.Event(), follower._write_frames
    follower._write_frames = lambda *arguments: (started.set(), resume.wait(), write(*arguments))

    async def cancel():
        task = asyncio.ensure_future(follower.run())
        await asyncio.to_thread(started.wait)
        task.cancel()
        done, _ = await asyncio.wait([task], timeout=0.1)
        resume.set()
        await asyncio.wait([task])
        return done

    assert not asyncio.run(cancel())
    assert text(tmp_path, "stdout") == "0\n"


@pytest.mark.parametrize(
    ("batches", "gap_ms", "lag_ms", "pauses"),
    [
        (50, 1, 1, True),
        (50, 60, 1, True),
        (3, 1, 1, False),
        (50, 1000, 1, False),
        (50, 1, 500, False),
    ],
)
def test_only_a_steady_stream_without_a_backlog_is_paused(batches, gap_ms, lag_ms, pauses):
    pacer = LogPacer()
    times = [BASE_NS + number * gap_ms * 10**6 for number in range(batches)]
    assert any(pacer.pause_s(now_ns - lag_ms * 10**6, now_ns) for now_ns in times) == pauses


@pytest.mark.parametrize(
    ("has_result", "delay_s", "is_written"),
    [(True, 30, True), (True, 600, False), (False, 30, False)],
)
async def test_a_run_waits_longer_than_a_service_for_a_busy_daemons_log(
    has_result, delay_s, is_written
):
    task = _Task("container", "", SimpleNamespace(id="task", has_result=has_result), None, None)
    task.log = SimpleNamespace(batches=0)
    task.follower = asyncio.create_task(asyncio.sleep(delay_s))
    await task.log_written()
    assert task.follower.done() == is_written
    await task.follower
