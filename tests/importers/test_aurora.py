"""Aurora's files are read, within limits, and never executed."""

from pathlib import Path

import pytest

from nomadpy.agent.runner.lifecycle import may_start
from nomadpy.models.allocations.allocation import TaskState
from nomadpy.runtime.errors import InvalidRequestError
from tests.support.import_samples import imported, sample

JOB = "\njobs = [Job(role='r', task=SimpleTask('t', x))]"


def test_tier_guard_and_cron_are_imported() -> None:
    service, cron = sample("aurora/service.aurora"), sample("aurora/cron.aurora").job()
    guard = service.group().availability
    assert (service.job().priority, guard.min_up, guard.window) == (70, "50%", 1800 * 10**9)
    assert (cron.priority, cron.periodic.specs, cron.periodic.prohibit_overlap) == (
        20,
        ["0 3 * * SUN"],
        True,
    )


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("x = '%s-%02d %%' % ('a', 7 / 2)", "a-03 %"),
        (
            "d = {'a': 1}\nd['b'] = 2\nx = ','.join(f'{k}={v}' for k, v in d.items() if v > 1)",
            "b=2",
        ),
        ("x = '' or 'a.b'.replace('.', '-')\nx += '{n}'.format(n=1)", "a-b1"),
        ("def f(n):\n  if n:\n    return 'y'\n  return 'n'\nx = f(0) + f(n=1)", "ny"),
        ("x = '{{task.processes[0].name}} ${HOME}'", "t $${HOME}"),
    ],
)
def test_plain_python_is_evaluated(text: str, value: str) -> None:
    _, command = imported("aurora", text + JOB).group().tasks[0].config["args"]
    assert command.partition(".thermos_profile; ")[2] == value


def test_a_file_that_would_write_writes_nothing(tmp_path: Path) -> None:
    for text in (f"open('{tmp_path}/x', 'w')", f"import os\nos.mkdir('{tmp_path}/x')"):
        with pytest.raises(InvalidRequestError, match="is not executed"):
            imported("aurora", text)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("x = ''.__class__", "__class__ is not supported"),
        ("x = '{0.__class__}'.format('')", "is missing"),
        ("while True: pass", "While"),
        ("x = 9 ** 9 ** 9", "only the operators"),
        ("x = 'a' * 999999999", "steps"),
        ("x = '%999999999s' % 'a'", "format specifiers are supported"),
        ("x = [1]\nfor i in range(99): x = [x, x]", "steps"),
        ("x = 9\nfor i in range(99): x *= x", "too large"),
        ("x = Job()\nfor i in range(30): x = Job(a=x, b=x)", "steps"),
        ("def f(): return f()\nf()", "nested too deeply"),
        ("include('file0')", "includes are nested more than"),
        ("include('none')", "refers to none, which cannot be read"),
        ("print 'x'", "Python 3"),
        ("x = '{{nobody}}'", "is not bound"),
        ("x = '\\0NOMAD_TOKEN\\0'", "null character"),
    ],
)
def test_anything_else_is_rejected_with_its_line(text: str, message: str) -> None:
    with pytest.raises(InvalidRequestError, match=rf"file0:\d+: .*{message}"):
        imported("aurora", text + JOB)


@pytest.mark.parametrize(("service", "ephemeral"), [(True, False), (False, True), (False, False)])
def test_unordered_process_starts_immediately(service: bool, ephemeral: bool) -> None:
    text = f"""
db = Process(name='db', cmdline='x', ephemeral={ephemeral})
wait = Process(name='wait', cmdline='x')
app = Process(name='app', cmdline='x')
task = Task(processes=[db, wait, app], constraints=order(wait, app), resources=Resources(cpu=1))
jobs = [Job(role='r', name='p', service={service}, task=task)]
"""
    result = imported("aurora", text)
    tasks = result.group().tasks
    states = {task.name: TaskState() for task in tasks}
    assert may_start(tasks, states) == ["db", "wait"]
    assert 999 <= sum(task.resources.cpu for task in tasks if task.lifecycle) <= 1000
    states["db"] = TaskState(state="running", started_at="2026-01-01T00:00:00Z")
    states["wait"] = TaskState(state="dead")
    assert may_start(tasks, states) == ["db", "wait", "app"]
    assert "until after the exit" not in str(result.report)
