"""`nomadpy chaos -write -verify`, with a file as the database."""

import json
import subprocess
import sys

import pytest

pytestmark = pytest.mark.real_time

APPEND = "echo $CHAOS_ID >>db"


@pytest.fixture
def chaos(tmp_path):
    def run(write, verify, *options):
        command = [
            sys.executable,
            "-m",
            "nomadpy",
            "chaos",
            "-json",
            "-time-limit=500ms",
            "-timeout=20s",
            "-verify-timeout=3s",
        ]
        command += [f"-write={write}", f"-verify={verify}", *options]
        return subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120)

    return run


def test_stored_writes_pass_and_do_not_hide_the_losses_of_the_next_run(chaos):
    done = chaos(APPEND, r"printf '\357\273\277'; sed 's/.*/ &\r/' db")
    assert (done.returncode, json.loads(done.stdout)["Checks"][0]["Valid"]) == (0, True)
    done = chaos(f"[ -e verified ] || {APPEND}", "touch verified; cat db")
    assert done.returncode == 1
    assert "acknowledged writes were lost" in json.loads(done.stdout)["Verdict"]


def test_writes_that_a_worker_stores_later_are_not_lost(chaos):
    done = chaos(APPEND, "touch stored; cat stored; cp db stored", "-verify-timeout=1m")
    assert done.returncode == 0, done.stdout + done.stderr


def test_writes_that_disappear_after_the_first_verification_are_lost(chaos):
    fault = "-fault-start=split: touch split", "-schedule=split@0s+100ms"
    done = chaos(APPEND, "cat db; [ ! -e split ] || : >db", *fault, "-settle=10ms")
    assert done.returncode == 1
    assert "readable at first and then discarded" in done.stdout


def test_a_queue_that_is_still_draining_gives_no_verdict(chaos):
    done = chaos(APPEND, "echo >>reads; head -n $(wc -l <reads) db", "-time-limit=2s")
    assert done.returncode == 3
    assert "still arriving" in done.stdout


@pytest.mark.parametrize(
    ("write", "verify", "code", "message"),
    [
        (APPEND, "cat db db", 1, "stored more than once"),
        (f"mkdir once && {APPEND}", "cat db", 3, "no write was acknowledged"),
        ("PASSWORD=hunter2 false", "cat db", 3, "-write command failed (exit code 1)"),
        (APPEND, "echo hunter2", 3, "line 1 of its output is not an ID"),
        (APPEND, "echo 1", 3, "did not print the ID"),
        (APPEND, "", 3, "must be used together"),
    ],
)
def test_a_run_that_proves_nothing_or_finds_duplicates_fails(chaos, write, verify, code, message):
    done = chaos(write, verify)
    assert done.returncode == code
    assert message in done.stdout + done.stderr
    assert "hunter2" not in done.stdout + done.stderr
