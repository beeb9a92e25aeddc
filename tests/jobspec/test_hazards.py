"""A valid job that would corrupt its data or never settle is rejected or gets a warning."""

import pytest

from nomadpy.hcl.diagnostics import NamedText
from nomadpy.jobspec.canonical.canonicalize import canonicalize
from nomadpy.jobspec.hcl.job import parse_job
from nomadpy.jobspec.validation.job import warnings
from nomadpy.jobspec.validation.writers import writer_errors
from tests.support.import_samples import imported

CANARY = "update { canary = 1 }"
HOST = 'type = "host"'
CSI = 'type = "csi"\nattachment_mode = "file-system"\naccess_mode = "%s"'


def warned(group="", task=""):
    text = f'job "a" {{\ngroup "g" {{\n{group}\ntask "t" {{\ndriver = "docker"\n{task}\n}}\n}}\n}}'
    job = canonicalize(parse_job(NamedText("a.hcl", text), functions={}))
    return "\n".join([*warnings(job), *writer_errors(job, None)])


def with_volume(group, volume):
    mount = 'volume_mount {\nvolume = "v"\ndestination = "/var/lib/mysql/"\n}'
    return warned(f'{group}\nvolume "v" {{\nsource = "data"\n{volume}\n}}', mount)


@pytest.mark.parametrize(
    ("image", "target", "deploy", "is_reported"),
    [
        ("postgres:17", "/var/lib/postgresql/data", "{replicas: 2}", True),
        ("postgres:17", "/var/lib/postgresql/data", "{update_config: {order: start-first}}", True),
        ("redis:7", "/data", "{replicas: 2}", True),
        ("postgres:17", "/var/lib/postgresql/data", "{replicas: 1}", False),
        ("redis:7", "/data", "{replicas: 1}", False),
        ("example/uploads", "/data", "{replicas: 2}", False),
    ],
)
def test_a_compose_database_must_not_share_its_files(image, target, deploy, is_reported):
    fields = f"image: '{image}', restart: always, volumes: ['v:{target}'], deploy: {deploy}"
    text = f"services: {{db: {{{fields}}}}}\nvolumes: {{v: {{}}}}"
    job = imported("compose", text, options={"compose_semantics": True}).job()
    assert ("corrupts them" in "\n".join(writer_errors(job, None))) == is_reported


@pytest.mark.parametrize(
    ("group", "volume", "is_reported"),
    [
        (CANARY, HOST, True),
        ("count = 3", HOST, True),
        ("count = 3", CSI % "multi-node-multi-writer", True),
        (CANARY, f"{HOST}\nsticky = true", True),
        ("count = 3", f"{HOST}\nsticky = true", False),
        ('count = 3\nnetwork {\nport "db" { static = 3306 }\n}', HOST, False),
        ("count = 3", f"{HOST}\nper_alloc = true", False),
        ("count = 3", f'{HOST}\naccess_mode = "single-node-single-writer"', False),
        ("count = 3", f"{HOST}\nread_only = true", False),
        ("count = 3\nconstraint { distinct_hosts = true }", HOST, False),
    ],
)
def test_instances_with_their_own_database_files_are_accepted(group, volume, is_reported):
    assert ("corrupts them" in with_volume(group, volume)) == is_reported


@pytest.mark.parametrize(
    ("config", "is_reported"),
    [
        ('volumes = ["/srv/db:/var/lib/mysql"]', True),
        ('volumes = ["/srv/db-${NOMAD_ALLOC_INDEX}:/var/lib/mysql"]', False),
        ('volumes = ["local/db:/var/lib/mysql"]', False),
        ('mount {\ntype = "volume"\nsource = "db"\ntarget = "/bitnami/postgresql"\n}', True),
        ('volumes = ["/srv/db:/pg"]', True),
    ],
)
def test_a_database_in_the_drivers_own_mounts_has_one_writer_too(config, is_reported):
    task = f'env {{ PGDATA = "/pg/17" }}\nconfig {{\nimage = "db:1"\n{config}\n}}'
    assert ("corrupts them" in warned("count = 2", task)) == is_reported


def test_a_canary_cannot_get_a_single_writer_csi_volume():
    assert "waits forever" in with_volume(CANARY, CSI % "single-node-writer")
    assert "waits forever" not in with_volume(CANARY, CSI % "multi-node-multi-writer")
    assert not with_volume("", CSI % "single-node-writer")


@pytest.mark.parametrize(
    ("name", "mode", "is_reported"),
    [("web", "restart", True), ("web", "noop", False), ("db", "restart", False)],
)
def test_a_template_that_lists_its_own_service_must_not_restart_the_task(name, mode, is_reported):
    data = f'{{{{ range nomadService \\"{name}\\" }}}}{{{{ end }}}}'
    template = f'template {{\ndata = "{data}"\ndestination = "local/a"\nchange_mode = "{mode}"\n}}'
    text = warned(task=f'service {{ name = "web" }}\n{template}')
    assert ("restarts forever" in text) == is_reported
