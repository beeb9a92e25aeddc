"""Which task a shortage kills, and when a host starts to reserve memory."""

from types import SimpleNamespace

import psutil
import pytest

from nomadpy.agent.protection import ranking
from nomadpy.agent.protection.reservation import SETTLE_S, Reservation
from nomadpy.agent.protection.share import Share, available_mb, default_share, disable_huge_pages
from nomadpy.agent.resources.counters import read_host
from nomadpy.agent.resources.memory import host_memory
from nomadpy.config.load import load_text
from nomadpy.daemon.setup.host_protection import share_of
from nomadpy.stacks.cluster import half_of
from tests.support.docs.doc_blocks import ROOT

SHARE = Share(960, 400)
HOUR = 3600


def task(name, used_mb, *, mb_per_s=0.0, reserved_mb=64, namespace="default", **traits):
    consumer = ranking.Consumer(namespace=namespace, job_id=name, reserved_mb=reserved_mb, **traits)
    for second in range(-60, 1, 5):
        consumer.trend.add(second, used_mb + second * mb_per_s)
    return consumer


DB = task("db", 300, writes_volume=True)


@pytest.mark.parametrize(
    ("tasks", "available_mb", "victim"),
    [
        ([DB, task("leak", 200, mb_per_s=1)], 200, None),
        ([DB, task("web", 170), task("leak", 100, mb_per_s=0.3)], 200, "leak"),
        ([DB, task("slow", 170, mb_per_s=0.3), task("fast", 100, mb_per_s=1)], 200, "fast"),
        ([DB, task("single", 170), task("replica", 100, is_replicated=True)], 200, "replica"),
        ([task("web", 300), task("app", 270, mb_per_s=1, writes_volume=True)], 200, "app"),
        ([task("within", 480, mb_per_s=2, reserved_mb=490), task("beyond", 90)], 200, "beyond"),
        ([DB, task("within", 300, reserved_mb=300)], 10, None),
        ([DB, task("web", 100)], 10, None),
        ([DB, task("leak", 100, mb_per_s=1)], 10, "leak"),
    ],
)
def test_the_victim(tasks, available_mb, victim):
    chosen = ranking.choose_victim(tasks, SHARE, available_mb)
    assert (chosen and chosen.job_id) == victim


@pytest.mark.parametrize(
    ("size_at", "is_growing"),
    [
        (lambda s: 100 + s / HOUR, True),
        (lambda s: 100 if s < 30 * HOUR - 10 else 200, True),
        (lambda s: min(200, 100 + s / 60), False),
        (lambda s: 100 + s % 15 / 3, False),
    ],
    ids=["1 MiB per hour", "a jump", "a filled cache", "garbage collection"],
)
def test_growth(size_at, is_growing):
    trend = ranking.Trend()
    for second in range(0, 30 * HOUR, 5):
        trend.add(second, size_at(second))
    assert bool(trend.growth_mb) == is_growing


@pytest.mark.parametrize("mb_per_s", [0.05, 1, 2])
def test_a_leak_is_reported_at_least_three_polls_before_its_kill(mb_per_s):
    leak, warned_s = task("leak", 65), 0
    tasks = [task("db", 200, writes_volume=True), leak]
    for second in range(5, 2 * HOUR, 5):
        leak.trend.add(second, 65 + second * mb_per_s)
        if ranking.choose_victim(tasks, SHARE, 900):
            break
        warned_s += 5 * ranking.is_tight(tasks, SHARE, 900)
    assert warned_s > 90


def test_growth_that_will_not_exhaust_the_host_is_no_pressure():
    started = task("app", 0)
    started.trend.add(5, 200)
    limited, slow = task("a", 100, mb_per_s=1.6, limit_mb=128), task("b", 100, mb_per_s=0.1)
    assert not ranking.is_tight([started, limited, slow], SHARE, 900)


def test_a_warning_keeps_naming_the_same_one_of_similar_leaks():
    first, similar, fast = (task("leak", 300, mb_per_s=rate) for rate in (1, 1.1, 3))
    assert ranking.choose_suspect([first, similar], first) is first
    assert ranking.choose_suspect([first, fast], first) is fast
    assert ranking.choose_suspect([similar], first) is similar


def test_a_warning_names_a_leak_that_is_still_within_its_reservation():
    leak = task("leak", 60, mb_per_s=1)
    assert ranking.is_tight([DB, leak], SHARE, 900)
    assert ranking.choose_suspect([DB, leak], DB) is leak


def test_the_cache_of_zfs_counts_as_available(tmp_path, monkeypatch):
    stats = tmp_path / "arcstats"
    stats.write_text(f"name type data\nc_min 4 {64 << 20}\nsize 4 {564 << 20}\n")
    monkeypatch.setattr("nomadpy.agent.resources.memory._ZFS_STATS", stats)
    memory = SimpleNamespace(total=1000 << 20, available=10 << 20, used=990 << 20, free=5 << 20)
    monkeypatch.setattr(psutil, "virtual_memory", lambda: memory)
    assert available_mb() == 510
    assert read_host().memory_bytes == host_memory().used == 490 << 20


@pytest.mark.parametrize(
    ("total_mb", "options", "is_disabled"),
    [(960, "quiet", True), (3900, "quiet", False), (960, "transparent_hugepage=always", False)],
)
def test_huge_pages_are_off_on_a_small_host_unless_its_owner_chose(
    tmp_path, monkeypatch, total_mb, options, is_disabled
):
    for name, text in (("_HUGE_PAGES", "[always] madvise never"), ("_KERNEL_OPTIONS", options)):
        (tmp_path / name).write_text(text)
        monkeypatch.setattr(f"nomadpy.agent.protection.share.{name}", tmp_path / name)
    monkeypatch.setattr(psutil, "virtual_memory", lambda: SimpleNamespace(total=total_mb << 20))
    assert disable_huge_pages() == is_disabled
    assert ((tmp_path / "_HUGE_PAGES").read_text() == "never") == is_disabled


@pytest.mark.parametrize("total_mb", [960, 1950, 3900])
def test_the_capacity_page_states_the_default_share(total_mb):
    tasks_mb = default_share(total_mb, is_server=True).tasks_mb
    row = f"| {total_mb:,} MiB | {tasks_mb:,} MiB | {half_of(total_mb):,} MiB | {tasks_mb // 64} |"
    assert row in (ROOT / "docs/concepts/capacity.md").read_text()


def test_a_message_names_no_job_of_another_namespace():
    tasks = [DB, task("ours", 99, mb_per_s=1), task("theirs", 99, mb_per_s=1, namespace="b")]
    text = ranking.describe_usage(DB, tasks)
    assert "growing: ours (+20 MiB), a job in another namespace (+20 MiB)" in text


@pytest.mark.parametrize(
    ("sizes", "half"),
    [((900, 961, 1024), 480), ((1870, 1976), 960), ((2900,), 1440), ((3790, 3920), 1920)],
)
def test_the_default_limit_is_about_half_of_a_rented_host(sizes, half):
    assert set(map(half_of, sizes)) == {half}


@pytest.mark.parametrize(
    ("tls", "client", "platform_mb"),
    [
        ("", "", None),
        ("auto_renew = true", "", 368),
        ("auto_renew = true", "reserved { memory = 100 }", 100),
        ("auto_renew = true", "reserved { memory = 0 }", None),
        ("auto_renew = true", 'options { "host.protect" = "false" }', None),
        ("", 'options { "host.protect" = "true" }', 368),
    ],
)
def test_explicit_settings_win(tls, client, platform_mb):
    share = share_of(
        load_text(
            f'data_dir = "/d"\ntls {{ {tls} }}\nclient {{\nenabled = true\nmemory_total_mb = 960\n{client}\n}}'
        )
    )
    assert (share and share.platform_mb) == platform_mb


@pytest.mark.real_time
@pytest.mark.parametrize("load", [(600, 0), (100, 550)], ids=["reserved", "used"])
async def test_a_full_host_reserves_nothing_until_its_work_has_fit_for_an_hour(tmp_path, load):
    enforced = []
    upgraded = Reservation(SHARE, tmp_path, enforced.append)
    await upgraded.update(0, *load)
    assert "560 MiB would be left" in upgraded.obstacle
    rebooted = Reservation(SHARE, tmp_path, enforced.append)
    await rebooted.update(0, 100, 0)
    assert not enforced
    await rebooted.update(SETTLE_S, 100, 300)
    assert enforced == [SHARE]
    restarted_during_a_leak = Reservation(SHARE, tmp_path, enforced.append)
    await restarted_during_a_leak.update(0, 100, 550)
    assert restarted_during_a_leak.is_active


@pytest.mark.parametrize(("share", "available_mb"), [(SHARE, 200), (Share(1950, 400), 10)])
@pytest.mark.parametrize(
    ("grown_mb", "is_replicated", "victim"),
    [(95, True, "web"), (95, False, "web"), (250, True, "web"), (400, True, "db")],
)
def test_a_growing_database_is_killed_only_once_it_outgrows_the_others(
    share, available_mb, grown_mb, is_replicated, victim
):
    database = task("db", grown_mb, mb_per_s=(grown_mb - 70) / 60, writes_volume=True)
    webs = [task("web", 310, is_replicated=is_replicated) for _ in range(2)]
    assert database.trend.growth_mb
    assert ranking.choose_victim([database, *webs], share, available_mb).job_id == victim
    assert database.score < webs[0].score
