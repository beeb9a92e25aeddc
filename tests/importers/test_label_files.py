"""Compose's `label_file`."""

import pytest

from nomadpy.runtime.errors import InvalidRequestError
from tests.support.import_samples import imported

UP = {"compose_semantics": True}


def labels(*texts, files, **environment):
    """Return each job's container labels."""
    stack, report = imported("compose", *texts, files=files, options=UP, **environment)
    assert [finding.path for finding in report if finding.stops] == []
    configs = {job.id: job.job["TaskGroups"][0]["Tasks"][0]["Config"] for job in stack.jobs}
    return {name: config.get("labels") for name, config in configs.items()}


def test_later_label_files_override_earlier_ones_and_labels_override_both():
    files = {"one": "a.b=1\nc-d=1\ne=1\n# comment\nf='$x'", "two": "c-d=${VALUE}\ne=2"}
    base = "services: {web: {image: i, label_file: one, labels: [e=3]}}"
    merged = labels(base, "services: {web: {label_file: [two]}}", files=files, VALUE="2")
    inline = "services: {web: {image: i, labels: {a.b: '1', c-d: '2', e: '3', f: $$x}}}"
    assert merged == labels(inline, files={})


def test_a_login_in_a_label_file_protects_the_route():
    login = {
        "traefik.http.routers.admin.middlewares": "staff",
        "traefik.http.middlewares.staff.basicauth.users": "me:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=",
    }
    route = {
        "traefik.enable": "true",
        "traefik.http.services.admin.loadbalancer.server.port": "8080",
        "traefik.http.routers.admin.rule": "Host(`admin.example.org`)",
    }
    files = {"login": "\n".join(f"{name}={value}" for name, value in login.items())}
    from_file, inline = (
        imported("compose", f"services: {{admin: {service}}}", files=files, options=UP)[0].jobs
        for service in (
            {"image": "i", "label_file": "login", "labels": route},
            {"image": "i", "labels": login | route},
        )
    )
    assert from_file[0].job == inline[0].job
    assert "5en6G6Mez" in str(from_file[0].job["TaskGroups"][0]["Services"])


def test_an_extended_service_finds_its_label_file_and_steps_do_not_inherit_it():
    files = {"sub/base.yaml": "services: {b: {image: i, label_file: own}}", "sub/own": "a=1"}
    text = (
        "services: {web: {extends: {file: sub/base.yaml, service: b}, pre_start: [{command: x}]}}"
    )
    found = labels(text, files=files)
    assert (bool(found["s-web"]), found["s-web-pre-start-1"]) == (True, None)


@pytest.mark.parametrize(
    ("files", "message"),
    [
        ({}, "cannot be read"),
        ({"own": "a='1"}, "unterminated quote"),
        ({"own": "#" * (5 << 20)}, "larger than 4 MiB"),
    ],
    ids=["missing", "invalid", "large"],
)
def test_an_unusable_label_file_stops_the_deployment(files, message):
    with pytest.raises(InvalidRequestError, match=message):
        labels("services: {web: {image: i, label_file: own}}", files=files)
