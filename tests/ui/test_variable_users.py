"""Which jobs the web UI lists as users of a variable."""

import pytest

from nomadpy.api_client.views import view
from nomadpy.models.jobs.job import Job
from nomadpy.ui_worker.variable_users import change_modes
from tests.support.real_cluster import group, job, shell


def secret(path, provider="nomad", **fields):
    return {"Secrets": [{"Provider": provider, "Path": path, **fields}]}


def template(call, **fields):
    text = f"{{{{ with {call} }}}}{{{{ end }}}}"
    return {"Templates": [{"EmbeddedTmpl": text, "ChangeMode": "restart", **fields}]}


@pytest.mark.parametrize(
    ("task", "modes"),
    [
        (secret("vault/kv/app"), ["noop"]),
        (secret("vault/kv/${NOMAD_JOB_ID}", ChangeMode="deploy"), ["deploy"]),
        (secret("kv/data/app", "vault"), ["noop"]),
        (secret("vault/kv/app", Config={"namespace": "other"}), []),
        (secret("vault/kv/app", "plugin"), []),
        (template("nomadVar `vault/kv/app@default`"), ["restart"]),
        (template('secret "kv/data/app"', Once=True), ["noop"]),
        (template('nomadVar "vault/kv/app2"'), []),
    ],
)
def test_a_task_that_names_the_variable_reports_how_it_reacts(task, modes):
    spec = job("app", group(shell("true", **task)), Namespace="default")
    assert change_modes(view(Job, spec), "vault/kv/app") == modes
