"""`pre_start` steps and the `jobs` section. Expected values follow the Compose specification."""

import pytest

from nomadpy.importers.jobs.stack import NO_MANUAL_RUNS_KEY, PRE_START_KEY
from nomadpy.importers.stack_storage import StackStorage
from nomadpy.jobspec.migrations import migrations_of
from nomadpy.models.image_pins import ImagePin, pin_of
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.stacks.deployed import mounts_of
from nomadpy.stacks.selection import dependencies, selected_jobs
from tests.support.import_samples import imported


def compose(*texts, **options):
    result = imported("compose", *texts, options={"compose_semantics": True, **options})
    jobs = (result.job(at) for at in range(len(result.stack.jobs)))
    return result, {job.id.removeprefix("s-"): job for job in jobs}


def web(fields, rest=""):
    return f"services:\n  web: {{image: app, restart: always, {fields}}}\n{rest}"


def task_of(job):
    return job.task_groups[0].tasks[0]


@pytest.mark.parametrize("compose_semantics", [True, False])
def test_steps_are_migrations_that_run_in_order_after_the_dependencies(compose_semantics):
    text = web(
        "depends_on: [db], scale: 3, pre_start: [{command: migrate}, {image: tools}]",
        "  db: {image: db, restart: always}",
    )
    result, jobs = compose(text, compose_semantics=compose_semantics)
    first, second = jobs["web-pre-start-1"], jobs["web-pre-start-2"]
    assert migrations_of(jobs["web"]) == [first.id, second.id]
    assert (dependencies(first), dependencies(second)) == (["s-db"], ["s-db", first.id])
    assert [(job.type, job.task_groups[0].count) for job in (first, second)] == [("batch", 1)] * 2
    assert [task_of(job).config["image"] for job in (first, second)] == ["app", "tools"]
    assert result.missing == []


def test_a_step_inherits_by_the_rules_for_override_files_but_gets_no_traffic():
    fields = """command: serve, user: app, working_dir: /app, environment: {A: a, B: b}, ports: ['81:80'],
      labels: [role=web], networks: {default: {aliases: [site]}},
      healthcheck: {test: ok}, volumes: ['data:/data:ro'],
      pre_start: [{user: root, working_dir: !reset null, environment: [B=c], volumes: ['data:/data']}]"""
    result, jobs = compose(web(fields, "volumes: {data: }"))
    step = jobs["web-pre-start-1"]
    task = task_of(step)
    assert (task.user, task.env) == ("root", {"A": "a", "B": "c"})
    assert not task.config.keys() & {"args", "work_dir", "labels"}
    assert mounts_of(step)[task.name] == {"/data": ("volume", "s-data", False)}
    assert [(row.name, row.checks) for row in step.task_groups[0].services] == [(step.id, None)]
    assert (task_of(jobs["web"]).user, result.missing) == ("app", [])


def test_a_step_runs_the_image_that_is_built_or_pinned_for_its_service():
    text = "services: {web: {build: ., pre_start: [{command: migrate}]}}"
    _, jobs = compose(text, provide_image=lambda source: f"built/{source.name}")
    assert {task_of(job).config["image"] for job in jobs.values()} == {"built/s-web"}
    pins = {
        task: ImagePin(tag="app", digest=f"sha256:{digit * 64}")
        for task, digit in (("web", "1"), ("web-pre-start-1", "2"))
    }
    _, jobs = compose(web("pre_start: [{command: a}]"), storage=lambda _: StackStorage(pins=pins))
    assert {pin_of(task_of(job)).digest for job in jobs.values()} == {pins["web"].digest}


def test_a_step_changes_when_its_service_is_recreated_but_not_when_it_is_scaled():
    def revision(fields):
        _, jobs = compose(web(f"{fields}, pre_start: [{{image: tools}}]"))
        return jobs["web-pre-start-1"].task_groups[0].meta[PRE_START_KEY]

    assert revision("command: a") == revision("command: a, scale: 2") != revision("command: b")


@pytest.mark.parametrize(("count", "targets"), [(1, ["/cache"]), (2, [])])
def test_a_single_run_gets_the_anonymous_volumes_of_a_single_replica_only(count, targets):
    _, jobs = compose(web(f"scale: {count}, volumes: [/cache], pre_start: [{{command: a}}]"))
    own = mounts_of(jobs["web"])["web"]
    assert mounts_of(jobs["web-pre-start-1"])["web-pre-start-1"] == {t: own[t] for t in targets}


def test_per_replica_steps_run_in_order_in_each_instance():
    steps = "[{command: once}, {command: a, per_replica: true}, {command: b, per_replica: true}]"
    result, jobs = compose(web(f"scale: 2, volumes: [/cache], pre_start: {steps}"))
    main, first, second = jobs["web"].task_groups[0].tasks
    assert sorted(jobs) == ["web", "web-pre-start-1"]
    assert (first.lifecycle.hook, second.lifecycle.hook) == ("prestart", "prestart")
    assert first.name in second.meta.values()
    assert (first.volume_mounts, result.missing) == (main.volume_mounts, [])


def test_a_service_is_never_deployed_without_its_steps():
    text = web("profiles: [p], depends_on: [db], pre_start: [{command: a}]", "  db: {image: db}")
    assert sorted(compose(text)[1]) == ["db"]
    result, _ = compose(text, services=["web"])
    chosen = selected_jobs(result.stack, ["web"], with_dependencies=False)
    assert chosen == {"s-web", "s-web-pre-start-1"}


def test_a_job_runs_on_all_of_its_schedules_or_on_request():
    text = """jobs:
  nightly: {image: i, triggers: {manual: false, schedule: ['0 3 * * *', {cron: '0 1 * * 0'}]}}
  queued: {image: i, triggers: {schedule: [{cron: '* * * * *', timezone: Asia/Tokyo, concurrency: queue}]}}
  base: {image: i, user: u, triggers: {manual: true}}
  manual: {extends: base, command: a}"""
    result, jobs = compose(text, "jobs: {manual: {command: b}}")
    nightly, queued, manual = jobs["nightly"].periodic, jobs["queued"].periodic, jobs["manual"]
    assert (nightly.specs, nightly.prohibit_overlap) == (["0 3 * * *", "0 1 * * 0"], True)
    assert (queued.time_zone, queued.prohibit_overlap, queued.max_running) == (
        "Asia/Tokyo",
        False,
        1,
    )
    assert (bool(manual.parameterized_job), manual.periodic) == (True, None)
    assert (task_of(manual).user, task_of(manual).config["args"]) == ("u", ["b"])
    forbidden = [
        name for name, job in jobs.items() if NO_MANUAL_RUNS_KEY in (job.task_groups[0].meta or {})
    ]
    assert (forbidden, result.missing) == (["nightly"], [])


JOB = "{image: i, triggers: {manual: true}}"


def test_a_dependency_between_jobs_stops_the_deployment():
    text = f"jobs: {{a: {JOB}, b: {{extends: a, depends_on: [a]}}}}"
    assert compose(text)[0].missing == ["jobs.b.depends_on.a"]


@pytest.mark.parametrize(
    ("texts", "message"),
    [
        ([web("user: u", f"jobs: {{web: {JOB}}}")], "has the same name as"),
        ([web("user: u"), f"jobs: {{web: {JOB}}}"], "has the same name as"),
        ([web("depends_on: [j]", f"jobs: {{j: {JOB}}}")], "which a service cannot depend on"),
        (["jobs: {j: {image: i}}"], "must have `manual` or `schedule`"),
        (
            [
                "jobs: {j: {image: i, triggers: {schedule: ['@daily', {cron: '@daily', timezone: CET}]}}}"
            ],
            "the same timezone",
        ),
        (["jobs: {j: {image: i, triggers: {schedule: ['@daily', never]}}}"], "never"),
        ([web("pre_start: [{ports: [80]}]")], "not for one of its steps"),
        ([web("pre_start: [{per_replica: true}, {command: a}]")], "must come before"),
        ([web("pre_start: [{command: a}]", "  web-pre-start-1: {image: i}")], "which exists"),
    ],
)
def test_what_cannot_run_as_written_is_an_error(texts, message):
    with pytest.raises(InvalidRequestError, match=message):
        compose(*texts)
