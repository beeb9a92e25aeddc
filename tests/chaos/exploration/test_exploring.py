"""`chaos -explore` and `-replay` on real previews. NOMADPY_CHAOS_RUNS repeats the explorations of the larger applications."""

import os
import re
import signal
import subprocess
from pathlib import Path

import pytest

from tests.chaos.conftest import HOST_PYTHON
from tests.support.compose_site import App
from tests.support.docker_daemon import IMAGE
from tests.support.docs.doc_blocks import ROOT
from tests.support.faults.exploring import RUNS, explore, timed_exploration
from tests.support.faults.order_project import (
    node_project,
    order_project,
    race_project,
    roster_project,
)
from tests.support.waiting import wait

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

ORDERS = ("-probe=POST /orders?$CHAOS_ID", "-invariant=GET /audit")
BUGS = {
    "no-idempotency-key": ("lose-reply=payments/bank POST /charges", "was charged twice"),
    "error-as-success": ("500=orders/warehouse POST /reserve", "was not reserved"),
    "lost-message": ("drop=orders/redis LPUSH", "was not shipped"),
    "early-ack": ("drop=worker/warehouse POST /ship", "was not shipped"),
    "ignored-commit": ("drop=orders/db COMMIT", "an acknowledged write was lost"),
    "leak": ("=orders/receipts POST /receipts", "orders did not work again"),
    "short-reply": ("short-reply=orders/warehouse GET /price", "was charged the wrong amount"),
    "retry-storm": ("repeat=orders/warehouse GET /price", "web and orders both retry"),
    "swallowed-disk-error": ("volume-full=receipts", "was not receipted"),
}
RACES = {
    "lost-update": ("delay-reply=web/db SELECT stock + send=POST /orders", "the stock is"),
    "check-then-act": ("delay-reply=web/db SELECT coupons + resend", "was redeemed twice"),
    "late-reply": ("delay-reply=web/db SELECT banners + send=POST /banner", "out of date"),
    "wrong-fallback": ("drop=web/pricing GET /price + drop=web/redis GET", "the wrong price"),
    "stampede": ("stampede=web/db SELECT banners", "cache stampede"),
}


def checkout(site, directory, *edits):
    """Return the guide's example, after replacing each (old, new) in its code."""
    code = (ROOT / "docs/examples/checkout/app.py").read_text()
    for old, new in edits:
        assert old in code
        code = code.replace(old, new)

    def service(role, **fields):
        return {
            "image": IMAGE,
            "command": f"/usr/bin/python3 -uS /app.py {role}",
            "init": True,
            "restart": "always",
            "volumes": ["./app.py:/app.py:ro", *HOST_PYTHON],
            **fields,
        }

    app = App(site, directory)
    app.write("app.py", code)
    route = {"x-nomadpy-expose": f"{directory.name}.example:8000"}
    app.define({"shop": service("shop", **route), "bank": service("bank", expose=[8000])})
    return app


def relays(site):
    """Return the PIDs of the relays that the site's agent started."""
    commands = {path.parent: path for path in Path("/proc").glob("[0-9]*/cmdline")}
    pids = []
    for process, path in commands.items():
        try:
            if b"nomadpy.faults.relay.process" in path.read_bytes():
                parent = re.search(r"PPid:\s*(\d+)", (process / "status").read_text())[1]
                if str(site.host.config_dir) in Path("/proc", parent, "cmdline").read_text():
                    pids.append(int(process.name))
        except OSError:
            continue
    return pids


def test_the_double_charge_is_found_and_nothing_is_left(site, tmp_path):
    app = checkout(site, tmp_path / "double")
    result = explore(app, "-explore", *ORDERS, "-verify-timeout=1s", "-settle=0.5s", status=1)
    (finding,) = result["Findings"]
    assert finding["Replay"] == "lose-reply=shop/bank POST /charge"
    assert finding["Summary"].startswith(
        "When the reply to POST /charge was lost, shop sent it again"
    )
    assert "resend=POST /orders" in finding["Similar"]
    assert not relays(site)
    assert not site.api.get("/v1/jobs", prefix="double")


@pytest.mark.long
def test_a_saved_replay_fails_until_the_bug_is_fixed(site, tmp_path):
    saved = "replay: [lose-reply=shop/bank POST /charge]\nverify-timeout: 2s\n"
    for name, edits, status in (("saved", [], 1), ("fixed", [("] += 1", "] = 1")], 0)):
        app = checkout(site, tmp_path / name, *edits)
        app.write("nomadpy-chaos.yaml", saved)
        assert len(explore(app, *ORDERS, status=status)["Tried"]) == 1
    printed = app.cli("chaos", *ORDERS, "-replay=drop=shop/bank POST /refund", status=3)
    assert "The calls are: shop/bank POST /charge" in printed


@pytest.mark.long
def test_a_run_that_its_time_limit_cuts_short_has_no_verdict(site, tmp_path):
    app = checkout(site, tmp_path / "limited", ("] += 1", "] = 1"))
    result = explore(app, "-explore", *ORDERS, "-time-limit=1s", status=3)
    assert result["Verdict"].startswith("The time limit left out")


@pytest.mark.long
def test_a_replay_waits_for_a_retry_that_comes_seconds_later(site, tmp_path):
    later = (
        "__import__('threading').Timer(5, call_bank, ['POST', f'/charge?{order}']).start(); break"
    )
    app = checkout(site, tmp_path / "later", ("continue", later))
    result = explore(app, *ORDERS, "-replay=lose-reply=shop/bank POST /charge", status=1)
    assert "was charged twice" in result["Findings"][0]["Summary"]


@pytest.mark.long
@pytest.mark.parametrize(
    "audit",
    [
        "(500, f\"at {__import__('time').time()}, {len(problems.splitlines())} bad\")",
        '(500, "inconsistent")',
    ],
    ids=["counting", "constant"],
)
def test_an_invariant_that_names_no_order_blames_the_same_failures(site, tmp_path, audit):
    app = checkout(site, tmp_path / "anonymous", ("(500, problems)", audit))
    result = explore(app, "-explore", *ORDERS, "-verify-timeout=2s", status=1)
    specs = {spec for f in result["Findings"] for spec in (f["Replay"], *f["Similar"])}
    assert {spec.partition("=")[0] for spec in specs} == {
        "lose-reply",
        "short-reply",
        "no-reply",
        "resend",
    }
    assert not result["Unconfirmed"]


@pytest.mark.long
def test_a_missing_timeout_is_a_warning_and_kills_are_survived(site, tmp_path):
    app = checkout(site, tmp_path / "hangs", (", timeout=2", ""), ("] += 1", "] = 1"))
    result = explore(app, "-explore", "-with-kills", "-timeout=3s", *ORDERS, status=0)
    (warning,) = result["Findings"]
    assert (
        "shop waited for more than 3s, so it seems to have no timeout for bank"
        in warning["Summary"]
    )
    assert {"kill", "kill-before"} < {
        tried["Replay"].partition("=")[0] for tried in result["Tried"]
    }


@pytest.mark.long
def test_traffic_flows_after_the_relays_or_the_command_are_killed(site, tmp_path):
    app = checkout(site, tmp_path / "killed")
    with app.started("chaos", "-explore", *ORDERS, "-settle=10m") as command:
        wait(lambda: len(relays(site)) == 2, "the relays")
        (job,) = (j["ID"] for j in site.api.get("/v1/jobs", prefix="killed") if "shop" in j["ID"])
        (alloc,) = site.host.running(job)
        docker = ["docker", "-H", site.node_docker.endpoint]
        fetch = [*docker, "exec", f"shop-{alloc['ID']}", "wget", "-qO-", "http://bank:8000/charge"]

        def rules(namespace):
            return subprocess.check_output(
                ["nsenter", f"--net={namespace}", "iptables-save"], text=True
            )

        namespaces = {
            pid: Path(f"/proc/{pid}/cmdline").read_text().split("\0")[-3] for pid in relays(site)
        }
        wait(lambda: all("REDIRECT" in rules(path) for path in namespaces.values()), "the rules")
        (victim,) = (pid for pid, path in namespaces.items() if alloc["ID"] in path)
        os.kill(victim, signal.SIGKILL)
        wait(lambda: victim not in relays(site), "the relay to exit")
        assert subprocess.check_output(fetch, timeout=30) == b"Thank you"
        command.kill()
        branch = re.search(r"down -v -preview (\S+)", command.stdout.read())[1]
        wait(lambda: not relays(site), "the other relay to exit")
    assert not any(
        "nomadpy-relay" in rules(path) for pid, path in namespaces.items() if pid != victim
    )
    app.cli("down", "-v", "-preview", branch)


@pytest.mark.long
def test_an_exploration_continues_after_its_relays_are_killed(site, tmp_path):
    app = checkout(site, tmp_path / "resumed", ("] += 1", "] = 1"))
    with app.started("chaos", "-explore", "-json", *ORDERS) as command:
        for line in command.stdout:
            if "makes 1 call" in line:
                break
        for pid in relays(site):
            os.kill(pid, signal.SIGKILL)
        printed = command.stdout.read()
        assert command.wait() == 0, printed
    assert 'failures of 1 call, and found no problem."' in printed


@pytest.mark.long
def test_an_exploration_continues_after_its_agent_is_killed_and_leaves_nothing(site, tmp_path):
    app = checkout(site, tmp_path / "restarted", ("] += 1", "] = 1"))
    with app.started("chaos", "-explore", "-json", *ORDERS) as command:
        for line in command.stdout:
            if "makes 1 call" in line:
                break
        orphans = [Path(f"/proc/{pid}/ns/net") for pid in relays(site)]
        assert len(orphans) == 2
        site.host.stop(signal.SIGKILL)
        site.host.start()
        printed = command.stdout.read()
        assert command.wait() == 0, printed
    assert 'failures of 1 call, and found no problem."' in printed
    assert not any(path.exists() for path in orphans)
    assert not relays(site)
    assert not site.api.get("/v1/jobs", prefix="restarted")


@pytest.mark.long
@pytest.mark.parametrize("run", RUNS)
def test_one_command_finds_nine_planted_bugs(site, tmp_path, debian, run):
    findings = timed_exploration(
        order_project(site, tmp_path / f"bugs{run}", debian, BUGS), status=1
    )["Findings"]
    for bug, (spec, text) in BUGS.items():
        assert any(spec in f["Replay"] and text in f["Summary"] for f in findings), bug
    for finding in findings:
        call = finding["Replay"].partition("=")[2]
        is_planted = any(spec.endswith(f"={call}") for spec, _ in BUGS.values())
        # The early acknowledgment also loses a job if its own reply is lost.
        is_planted = is_planted or call == "worker/redis LREM"
        # Without a key, a resend that overlaps the charge repeats it.
        is_race = call.endswith("+ resend") and "charged twice" in finding["Summary"]
        assert is_planted or is_race, finding["Summary"]


@pytest.mark.long
@pytest.mark.parametrize("run", RUNS)
def test_one_command_finds_five_bugs_that_need_two_things(site, tmp_path, debian, run):
    app = race_project(site, tmp_path / f"races{run}", debian, RACES)
    findings = [f for f in timed_exploration(app, status=1)["Findings"] if f["Kinds"] != ["hang"]]
    assert {f["Replay"] for f in findings} == {spec for spec, _ in RACES.values()}
    for spec, text in RACES.values():
        assert any(spec == f["Replay"] and text in f["Summary"] for f in findings), spec


@pytest.mark.long
@pytest.mark.parametrize("run", RUNS)
@pytest.mark.parametrize("bug", RACES)
def test_a_race_replays_with_a_diagram_of_both_requests(site, tmp_path, debian, bug, run):
    spec, text = RACES[bug]
    app = race_project(site, tmp_path / f"{bug}{run}", debian, RACES)
    flags = (f"-replay={spec}", "-verify-timeout=3s", "-settle=0.5s")
    (finding,) = explore(app, *flags, status=1)["Findings"]
    assert text in finding["Summary"]
    requests = [line for line in finding["Diagram"] if line.startswith("|--")]
    assert len(requests) == (1 if bug == "wrong-fallback" else 2)


@pytest.mark.long
def test_write_skew_between_two_different_requests_is_found(site, tmp_path, debian):
    app = roster_project(site, tmp_path / "skew", debian, ["write-skew"])
    result = timed_exploration(app, status=1)
    (finding,) = result["Findings"]
    assert finding["Replay"] == "delay-reply=web/roster GET /members + send=POST /leave/bob"
    assert result["Unconfirmed"] == []
    assert "left nobody on call" in finding["Summary"]
    explore(app, f"-replay={finding['Replay']}", "-verify-timeout=3s", status=1)


@pytest.mark.long
def test_a_crash_is_a_finding(site, tmp_path, debian):
    app = node_project(site, tmp_path / "crash", debian, ["crash"])
    findings = [f for f in timed_exploration(app, status=1)["Findings"] if not f["Warning"]]
    assert [finding["Kinds"] for finding in findings] == [["crash"]]
    assert "web crashed: it exited with code 1" in findings[0]["Summary"]
