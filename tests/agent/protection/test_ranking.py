"""Which task a shortage kills, and when a host starts to reserve memory."""

import pytest

from nomadpy.agent.protection import ranking
from nomadpy.agent.protection.reservation import SETTLE_S, Reservation
from nomadpy.agent.protection.share import Share
from nomadpy.config.load import load_text
from nomadpy.daemon.setup.host_protection import share_of
from nomadpy.stacks.cluster import half_of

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
        ("auto_renew = true", "", 320),
        ("auto_renew = true", "reserved { memory = 100 }", 100),
        ("auto_renew = true", "reserved { memory = 0 }", None),
        ("auto_renew = true", 'options { "host.protect" = "false" }', None),
        ("", 'options { "host.protect" = "true" }', 320),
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
