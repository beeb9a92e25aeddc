"""The year drill's events. Each leaves three hosts that serve the version in the checkout."""

import contextlib
import os
import random
import re
import secrets
import shutil
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime

import pytest
from jepsen_style.lab.host import Host
from jepsen_style.lab.lab import on_each

from nomadpy import __version__
from nomadpy.restore.journal import timestamp
from tests.drill.test_default_upgrade import versions
from tests.drill.test_distribution_upgrade import (
    APT,
    python_of,
    remove_old_python,
    upgrade,
)
from tests.support.drill import disaster
from tests.support.drill.production_image import build_stock_images
from tests.support.drill.reference_applications import Django, OnCluster
from tests.support.drill.year import IMAGES, rent
from tests.support.drill.year_observer import DATABASE
from tests.support.waiting import wait

SEED = int(os.environ.get("NOMADPY_YEAR_SEED", "1"))
VIEWS = "app/shop/views.py"
RUNS = 40
CONVERT = """
  convert:
    build: ./app
    command: sh -c 'sleep 20; rev <$$NOMAD_INPUT_DIR/text >$$NOMAD_OUTPUT_DIR/text; cat release'
    x-nomadpy-dispatch: {max_memory: 2g}

volumes:
"""
FLOOD = """
import sys
from pathlib import Path
from nomadpy import sdk

count, memory_mb = map(int, sys.argv[1:])
with sdk.Client() as client:
    texts = [f"run {number}" for number in range(count)]
    items = [dict(inputs={"text": text.encode()}, memory_mb=memory_mb) for text in texts]
    for text, run in zip(texts, client.map("django-convert", items), strict=True):
        (output,) = client.download(run, Path.home() / "outputs" / text)
        assert Path(output).read_text() == text[::-1], run
        print(client.read_stdout(run).decode(), end=" ")
"""


@contextlib.contextmanager
def in_background(action, *arguments):
    """Run an action during the block, and then wait for it. Yields its future."""
    with ThreadPoolExecutor(1) as pool:
        future = pool.submit(action, *arguments)
        yield future
        future.result()


def wait_during(future, condition, what):
    """Wait for a condition, and fail if the action ends first, because the two things then did not overlap."""
    wait(lambda: future.done() or condition(), what, 900)
    assert not future.done(), f"it ended before {what}: {future.result()}"


def deploy_again_if_it_failed(year):
    """A release may fail while something else happens, if the reports say so and the same command then works."""
    year.compare_reports()
    if year.attempts[-1].exit_code:
        year.deploy()


def finalize(year):
    year.nomadpy("cluster finalize")
    year.edit("compose.yaml", "\nvolumes:\n", CONVERT)
    year.deploy()


def upgrade_nomadpy(year):
    year.nomadpy("cluster upgrade -yes")
    year.compare_reports()
    finalize(year)


def release_during_the_upgrade(year):
    with in_background(year.nomadpy, "cluster upgrade -yes") as upgrading:
        wait_during(upgrading, lambda: __version__ in versions(year.site), "an upgraded server")
        year.change_code()
        year.try_to_deploy()
    deploy_again_if_it_failed(year)
    finalize(year)


def deploy(year):
    year.change_code()
    with year.app.busy_worker():
        year.deploy()


def roll_back(year):
    before = year.version
    year.publish("nginx")
    year.change_code()
    year.deploy("up -pull -no-deps nginx web worker")
    assert year.observer.images("nginx") != [year.images["nginx"]]
    year.check_out(before)
    with year.site.registry.outage():
        year.deploy("rollback")


def release_errors_on_every_page(year):
    with year.mistake(VIEWS, "HttpResponse(text,", "HttpResponse(txet,"):
        year.deploy(fails=True)
    assert set(year.observer.answers().values()) == {year.version}


def release_errors_on_writes(year):
    """Only real requests show this bug, so `up` may have exited with 0 by the time of the revert."""
    with year.mistake(VIEWS, 'GET["number"]', 'GET["numbre"]'):
        year.try_to_deploy()
    wait(lambda: set(year.observer.answers().values()) == {year.version}, "the revert")


def break_the_nightly_task(year):
    with year.mistake("compose.yaml", "clearsessions", "clearsesions"):
        year.deploy()
        wait(lambda: "job/django-nightly" in str(year.alerts()), "an alert about the task")
        year.compare_reports()
    year.deploy()


def release_during_a_batch_flood(year):
    site = year.site
    (host,) = site.hosts_of("web")
    script = site.laptop.host.home / "flood.py"
    script.write_text(FLOOD)
    # Two runs then leave no capacity for a new instance on the only host that has its volumes.
    memory_mb = _free_memory_mb(year, host) // 2
    command = f"PYTHONPYCACHEPREFIX=/var/tmp/bytecode {sys.executable} {script} {RUNS} {memory_mb}"
    before = year.version
    with in_background(year.attempt, command) as flood:
        wait_during(flood, lambda: site.hosts_of("convert").count(host) == 2, "a full host")
        wait_during(
            flood, lambda: len(site.get("/v1/job/django-convert/runs")) == RUNS, "a full queue"
        )
        year.change_code()
        year.deploy()
        assert not flood.done(), "the release waited for the whole queue"
    assert flood.result().returncode == 0
    # A run uses the release that was current when it was submitted.
    assert flood.result().stdout.splitlines()[-1].split() == [str(before)] * RUNS


def _free_memory_mb(year, host):
    (stub,) = (row for row in year.site.get("/v1/nodes") if row["Name"] == host.name)
    node = year.site.get(f"/v1/node/{stub['ID']}")
    used_mb = sum(
        task["Memory"]["MemoryMB"]
        for alloc in year.site.get(f"/v1/node/{stub['ID']}/allocations")
        if alloc["ClientStatus"] == "running" and not alloc["Job"]["ParentID"]
        for task in alloc["AllocatedResources"]["Tasks"].values()
    )
    reserved_mb = node["ReservedResources"]["Memory"]["MemoryMB"]
    return node["NodeResources"]["Memory"]["MemoryMB"] - reserved_mb - used_mb


def release_during_a_restore(year):
    year.may_lose_after = time.time()
    year.nomadpy("backup run")
    moment = timestamp(time.time_ns())
    year.nomadpy("exec db psql -U postgres -c 'DELETE FROM shop_item'")
    with in_background(year.nomadpy, f"backup restore -yes -to {moment} django") as restoring:
        wait_during(restoring, lambda: not year.site.hosts_of("web"), "the stop of the site")
        year.change_code()
        year.try_to_deploy()
    deploy_again_if_it_failed(year)


def release_during_the_loss_of_a_host(year):
    site = year.site
    (old,) = site.hosts_of("db")
    new = rent(site.laptop, "spare")
    year.change_code()
    with in_background(year.try_to_deploy) as deploying:
        wait_during(deploying, lambda: len(site.hosts_of("web")) == 2, "a new instance")
        _allow_loss_since_replicas(year)
        old.power_off()
        advice = f"cluster replace {old.name} USER@NEW"
        wait(lambda: advice in str(site.get("/v1/alerts")), "an alert with the next step")
        year.compare_reports()
        year.nomadpy(f"cluster replace -yes {old.name} root@{new.address}")
        site.hosts[site.hosts.index(old)] = new
    deploy_again_if_it_failed(year)


def _allow_loss_since_replicas(year):
    year.may_lose_after = min(row["Time"] for row in year.replicas()) / 1e9


def lose_the_quorum(year):
    site = year.site
    database_hosts = site.hosts_of("db")
    survivor = [host for host in site.hosts if host not in database_hosts][-1]
    lost = [host for host in site.hosts if host is not survivor]
    _allow_loss_since_replicas(year)
    on_each(lost, Host.power_off)

    def advice():
        return re.search(
            r"cluster recover (\S+ \S+)", year.attempt("nomadpy cluster status").stdout
        )

    year.nomadpy(f"cluster recover -yes {wait(advice, 'the advice')[1]}")
    assert year.observer.answers() == {survivor.name: year.version}
    year.compare_reports()
    for old in lost:
        new = rent(site.laptop, f"new-{old.name}")
        year.nomadpy(f"cluster replace -yes {old.name} root@{new.address}")
        site.hosts[site.hosts.index(old)] = new


def lose_the_cluster(year):
    site = year.site
    checkout = shutil.copytree(year.app.directory, site.lab.shared / "checkout")
    disaster.destroy(site)
    year.app.directory = shutil.copytree(checkout, site.laptop.host.home / "django")
    year.app.platform = OnCluster(site)
    hosts = [rent(site.laptop, f"new{n}") for n in (1, 2, 3)]
    with site.registry.outage():
        printed = site.nomadpy(disaster.restore_command(hosts))
    site.hosts += hosts
    assert "gets no tunnel" not in printed
    assert set(year.observer.answers().values()) == {year.version}
    times = [at for (kind, _), at in disaster.restored_times(printed).items() if kind == "volume"]
    year.may_lose_after = datetime.fromisoformat(min(times)).timestamp()
    build_stock_images(site.laptop.host)
    Django.build_images(site.laptop.host)


def rotate_the_keys_during_a_backup(year):
    site = year.site
    (host,) = site.hosts_of("db")
    old_password = year.observer.recovery_file()["Keys"]["Password"]
    old_id = year.observer.recovery_file()["Keys"].get("ID", "")
    rotate = f"backup rotate-keys -recovery-file {site.project / disaster.RECOVERY_FILE}"
    with in_background(year.nomadpy, "backup run"), ThreadPoolExecutor(1) as pool:
        with _paused_backup(host):
            rotating = pool.submit(year.nomadpy, rotate)
            wait_during(
                rotating, lambda: year.backup_status()["Policy"]["KeysID"] != old_id, "new keys"
            )
        rotating.result()
    with pytest.raises(RuntimeError, match="wrong password"):
        year.observer.restic(DATABASE, "snapshots", password=old_password)


@contextlib.contextmanager
def _paused_backup(host):
    """Hold a host's next restic backup during the block, as a large upload would."""
    pid = host.run(
        "until pid=$(pgrep -of '^[^ ]*restic .*backup .*volume='); do sleep 0.05; done; "
        "kill -STOP $pid; echo $pid"
    )
    try:
        yield
    finally:
        host.attempt(f"kill -CONT {pid}")


def rotate_the_buckets_key(year):
    year.use_new_bucket_key()
    year.site.nomadpy(f"backup verify {disaster.RECOVERY_FILE}")


def rotate_a_password(year):
    password = secrets.token_hex()
    year.nomadpy(f"exec db psql -U postgres -c \"ALTER USER postgres PASSWORD '{password}'\"")
    year.deploy(re.search(r"run: nomadpy (.*)", year.nomadpy(f"env set PASSWORD={password}"))[1])
    year.deploy()  # The checkout's .env still has the old password.
    assert password in year.nomadpy("exec web printenv PASSWORD")


def move_and_delete_a_tag(year):
    images = year.site.get("/v1/images/stack/django")
    (digest,) = (row["Pin"]["Digest"] for row in images if row["Task"] == "db")
    year.publish("db")
    assert "outdated" in year.nomadpy("stack outdated", fails=True)
    year.site.registry.delete_manifest("postgres", digest)
    year.site.registry.delete_tag(IMAGES["db"])
    year.deploy()
    year.nomadpy("restart db")


def leak_memory(year):
    before = year.observer.containers("db")
    leak = "print(len([b'x' * 2**20 for _ in range(3000)]))"
    year.nomadpy(f'exec web python3 -c "{leak}"', fails=True)
    wait(lambda: "job/django-web" in str(year.alerts()), "an alert about the leak")
    assert year.observer.containers("db") == before


def run_chaos(year):
    year.nomadpy("chaos -yes")


def run_down_v_by_mistake(year):
    year.deploy(re.search(r"nomadpy (up -restore)", year.nomadpy("down -v -yes"))[1])


def update_haproxy_and_docker(year):
    for host in year.site.hosts:
        host.run(f"apt-get update && {APT} install --reinstall haproxy docker.io")
        host.run("systemctl restart docker")
    programs = "for pid in $(pgrep -x haproxy); do readlink /proc/$pid/exe; done; true"
    for host in year.site.hosts:
        wait(
            lambda h=host: set(h.run(programs).split()) == {"/usr/sbin/haproxy"}, "the new HAProxy"
        )


def upgrade_the_distribution(year):
    for host in year.site.hosts:
        upgrade(host)
        remove_old_python(host)
        host.reboot()
        wait(year.site.has_every_host, f"{host.name} to return")
        assert python_of(host) == "python3.15"


def restore_every_backup_as_a_test(year):
    year.nomadpy("backup test")


ODD_YEAR = (
    upgrade_nomadpy,
    release_errors_on_every_page,
    release_during_a_batch_flood,
    release_during_the_loss_of_a_host,
    rotate_the_keys_during_a_backup,
    rotate_a_password,
    roll_back,
    leak_memory,
    update_haproxy_and_docker,
    lose_the_cluster,
)
EVEN_YEAR = (
    release_during_the_upgrade,
    release_errors_on_writes,
    release_during_a_restore,
    break_the_nightly_task,
    deploy,
    rotate_the_buckets_key,
    move_and_delete_a_tag,
    run_down_v_by_mistake,
    run_chaos,
    lose_the_quorum,
    upgrade_the_distribution,
)
SEAMLESS = {
    upgrade_nomadpy,
    deploy,
    roll_back,
    break_the_nightly_task,
    release_during_a_batch_flood,
    rotate_the_keys_during_a_backup,
    rotate_the_buckets_key,
    restore_every_backup_as_a_test,
}
"""The events that may fail no request."""


def events_of(seed):
    """Return half of the events. The upgrade comes first, and the seed orders the others."""
    first, *others = ODD_YEAR if seed % 2 else EVEN_YEAR
    random.Random(seed).shuffle(others)
    return [first, *others, restore_every_backup_as_a_test]


def live_through(year, event):
    with year.step(event.__name__, outage=event not in SEAMLESS):
        event(year)
