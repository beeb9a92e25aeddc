"""Pins in jobs and in a stack's record."""

import pytest

from nomadpy.jobspec.validation.hazards import hazard_warnings
from nomadpy.models.image_pins import PIN_KEY, ImagePin, decode_pin, pin_of
from nomadpy.models.jobs.job import Job, TaskGroup
from nomadpy.models.jobs.task import Task
from nomadpy.models.stacks.history import (
    DEPLOYED,
    FAILED,
    ROLLED_BACK,
    SUBMITTED,
    JobRelease,
    Release,
    kept_images,
)
from nomadpy.scheduler.reconcile.updates import needs_replacement
from nomadpy.stacks.record import Record
from tests.support.mutations import mutations

STATUSES = {"+": DEPLOYED, "-": FAILED, "?": SUBMITTED, "<": ROLLED_BACK}


def pin(letter, tag="db", **fields):
    return ImagePin(tag=tag, digest=f"sha256:{letter * 64}", **fields)


def job(pinned, image="db", **config):
    meta = pinned and {PIN_KEY: pinned.encode()}
    task = Task(name="db", driver="docker", config={"image": image, **config}, meta=meta)
    return Job(task_groups=[TaskGroup(name="db", tasks=[task])])


@pytest.mark.parametrize(
    ("releases", "kept"),
    [
        ("a+ b+ c+", "bc"),
        ("a+ b+ c- d-", "ab"),
        ("a+ b+ c< b+", "ab"),
        ("a+ b? c? d?", "acd"),
        ("a? b+ c+", "bc"),
    ],
)
def test_the_images_of_the_last_two_good_releases_are_kept(releases, kept):
    record = Record(pins={letter: pin(letter) for letter in "abcd"})
    for number, (letter, status) in enumerate(releases.split()):
        jobs = {"db": JobRelease(number, letter)}
        record.releases.append(Release(number, 0, STATUSES[status], "", jobs, {"db": letter}))
    assert kept_images(record) == [f"db@sha256:{letter * 64}" for letter in kept]


@pytest.mark.parametrize(
    ("old", "new", "replaces"),
    [
        (None, pin("a", adopted=True), False),
        (None, pin("a"), True),
        (pin("a"), pin("a", resolved=5, no_copy=True), False),
        (pin("a"), pin("b", adopted=True), True),
        (pin("a"), None, False),
    ],
)
def test_only_another_image_replaces_a_task(old, new, replaces):
    assert needs_replacement(job(old), job(new), "db") == replaces


def test_a_pin_overrides_neither_an_edited_image_nor_a_digest():
    fixed = pin("b").reference
    for spec in job(pin("a"), "db:2"), job(pin("a", fixed), fixed):
        (group,) = spec.task_groups
        assert pin_of(group.tasks[0]) is None
        assert "not a valid pin" in next(hazard_warnings(spec, group))


@pytest.mark.parametrize(
    ("spec", "warns"),
    [
        (job(None, "localhost:5000/db", volumes=["/srv/db:/data"]), True),
        (job(None, "db:16", force_pull=True, volumes=["/srv/db:/data"]), True),
        (job(None, "db:16", volumes=["/srv/db:/data"]), False),
        (job(None, volumes=["/srv/db:/data:ro"]), False),
        (job(pin("a"), volumes=["/srv/db:/data"]), False),
        (job(None), False),
    ],
)
def test_a_moving_tag_with_a_writable_volume_gets_a_warning(spec, warns):
    assert ("moving tag" in "".join(hazard_warnings(spec, spec.task_groups[0]))) == warns


def test_a_damaged_pin_is_rejected_or_usable():
    for text in mutations(pin("a", "localhost:5000/db:1", created=5, volumes=("/a",)).encode()):
        if decoded := decode_pin(text):
            assert decoded.reference.endswith(decoded.digest)
            assert decoded.label
