"""Shared pulls, progress events and timeouts, with a scripted fetch on virtual time."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

from nomadpy.agent.drivers.base import DriverError
from nomadpy.agent.drivers.docker.engine import EngineError
from nomadpy.agent.drivers.docker.image.progress import PullProgress, size_text
from nomadpy.agent.drivers.docker.image.pulls import Pulls

MIB = 1 << 20
IMAGE = "host/app:1"


class Daemon:
    """Serves one 100 MiB layer in 100 seconds. refuses: the credentials to reject. stalls: seconds until it hangs."""

    def __init__(self, *, refuses: str | None = None, stalls: int = 1000) -> None:
        self.started: list[str] = []
        self.cancelled = 0
        self.refuses = refuses
        self.stalls = stalls

    async def fetch(self, name: str, header: str) -> AsyncIterator[dict[str, Any]]:
        self.started.append(header)
        try:
            yield {"status": "Pulling from host/app", "id": "1"}
            await asyncio.sleep(1)
            if header == self.refuses:
                raise EngineError("unauthorized")
            yield {"status": "Pulling fs layer", "id": "a"}
            for second in range(100):
                await asyncio.sleep(1000 if second >= self.stalls else 1)
                detail = {"current": (second + 1) * MIB, "total": 100 * MIB}
                yield {"status": "Downloading", "id": "a", "progressDetail": detail}
            yield {"status": "Pull complete", "id": "a"}
        except asyncio.CancelledError:
            self.cancelled += 1
            raise


async def test_a_long_pull_reports_progress() -> None:
    messages: list[str] = []
    await Pulls(Daemon().fetch, 60).pull(IMAGE, "", limit_s=300, tell=messages.append)
    assert messages == [
        "Downloading image host/app:1",
        "Downloading image host/app:1: 9.0 MiB of 100 MiB, 922 KiB/s, about 1m41s left",
        "Downloading image host/app:1: 39 MiB of 100 MiB, 998 KiB/s, about 1m3s left",
        "Downloaded image host/app:1 in 1m41s",
    ]


async def test_tasks_share_a_pull_regardless_of_credentials() -> None:
    daemon = Daemon()
    pulls = Pulls(daemon.fetch, 60)
    messages: dict[str, list[str]] = {}

    async def wait(task: str, header: str) -> None:
        await pulls.pull(IMAGE, header, limit_s=300, tell=messages.setdefault(task, []).append)

    await asyncio.gather(*(wait(str(n), "abc"[n % 3]) for n in range(9)))
    assert daemon.started == ["a"]
    assert all(texts[0] == "Downloading image host/app:1" for texts in messages.values())
    await wait("later", "a")
    assert daemon.started == ["a", "a"]


async def test_bad_credentials_fail_only_their_own_tasks() -> None:
    daemon = Daemon(refuses="bad")
    pulls = Pulls(daemon.fetch, 60)
    results = await asyncio.gather(
        *(
            pulls.pull(IMAGE, header, limit_s=300, tell=lambda _: None)
            for header in ("bad", "good", "bad", "good")
        ),
        return_exceptions=True,
    )
    assert [str(error) for error in results if error] == [
        f"Failed to pull `{IMAGE}`: unauthorized"
    ] * 2
    assert [results[1], results[3]] == [None, None]
    assert daemon.started == ["bad", "good"]


async def test_a_pull_is_canceled_with_its_last_waiter() -> None:
    daemon = Daemon()
    pulls = Pulls(daemon.fetch, 60)
    waiting = [
        asyncio.create_task(pulls.pull(IMAGE, "", limit_s=300, tell=lambda _: None))
        for _ in range(2)
    ]
    await asyncio.sleep(5)
    waiting[0].cancel()
    await asyncio.sleep(5)
    assert daemon.cancelled == 0
    waiting[1].cancel()
    await asyncio.wait(waiting)
    assert daemon.cancelled == 1
    await pulls.pull(IMAGE, "", limit_s=300, tell=lambda _: None)
    assert len(daemon.started) == 2


async def test_each_task_has_its_own_timeout() -> None:
    daemon = Daemon()
    pulls = Pulls(daemon.fetch, 60)
    short, long = await asyncio.gather(
        pulls.pull(IMAGE, "", limit_s=50, tell=lambda _: None),
        pulls.pull(IMAGE, "", limit_s=300, tell=lambda _: None),
        return_exceptions=True,
    )
    assert isinstance(short, DriverError)
    assert short.recoverable
    assert "exceeded image_pull_timeout of 50s (48 MiB of 100 MiB" in short.message
    assert long is None
    assert len(daemon.started) == 1


async def test_a_stalled_pull_fails_with_the_reason() -> None:
    pulls = Pulls(Daemon(stalls=30).fetch, 60)
    with pytest.raises(DriverError, match=r"stalled.*pull_activity_timeout of 1m0s") as caught:
        await pulls.pull(IMAGE, "", limit_s=300, tell=lambda _: None)
    assert "30 MiB of 100 MiB" in caught.value.message
    assert caught.value.recoverable


async def test_a_repeated_status_is_not_progress() -> None:
    async def repeat_progress(name: str, header: str) -> AsyncIterator[dict[str, Any]]:
        while True:
            for layer in "ab":
                yield {"status": "Downloading", "id": layer, "progressDetail": {"current": 1}}
            await asyncio.sleep(1)

    with pytest.raises(DriverError, match="pull_activity_timeout"):
        await Pulls(repeat_progress, 60).pull(IMAGE, "", limit_s=300, tell=lambda _: None)


async def test_an_up_to_date_image_reports_no_progress() -> None:
    async def up_to_date(name: str, header: str) -> AsyncIterator[dict[str, Any]]:
        yield {"status": "Pulling from host/app", "id": "latest"}
        yield {"status": f"Status: Image is up to date for {name}"}

    messages: list[str] = []
    await Pulls(up_to_date, 60).pull(IMAGE, "", limit_s=9, tell=messages.append, quiet=True)
    assert messages == []
    await Pulls(Daemon().fetch, 60).pull(IMAGE, "", limit_s=300, tell=messages.append, quiet=True)
    assert messages[0] == "Downloading image host/app:1"


def test_a_total_is_a_lower_bound_until_all_layers_have_begun() -> None:
    progress = PullProgress(0)
    progress.take({"status": "Already exists", "id": "old"})
    assert not progress.downloads
    for name in "ab":
        progress.take({"status": "Pulling fs layer", "id": name})
    detail = {"current": 5 * MIB, "total": 10 * MIB}
    progress.take({"status": "Downloading", "id": "a", "progressDetail": detail})
    assert progress.text(10) == "5.0 MiB of at least 10 MiB, 512 KiB/s, at least 10s left"
    progress.take({"status": "Download complete", "id": "b"})
    progress.take({"status": "Download complete", "id": "a"})
    progress.take({"status": "Pull complete", "id": "b"})
    assert progress.text(12) == "10 MiB downloaded, 1 of 2 layers unpacked"


@pytest.mark.parametrize(
    ("size", "text"), [(0, "0 B"), (1023, "1023 B"), (1536, "1.5 KiB"), (9 << 40, "9216 GiB")]
)
def test_sizes_are_human_readable(size: int, text: str) -> None:
    assert size_text(size) == text
