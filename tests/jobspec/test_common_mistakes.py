"""Common mistakes in job files get a specific hint, and similar jobs that work get none."""

import pytest

from nomadpy.api_client.errors import CliError
from nomadpy.local import hcl_job
from nomadpy.local.job_check import check_job


def warnings(task="", config="", group=""):
    text = f"""job "j" {{
      group "g" {{
        network {{
          port "http" {{}}
          port "admin-api" {{ static = 9000 }}
        }}
        {group}
        task "t" {{
          driver = "docker"
          {task}
          config {{
            image = "app:1"
            {config}
          }}
        }}
      }}
    }}"""
    errors, notes = check_job(hcl_job.parse(text, "j.hcl", hcl_job.Variables({}))[0])
    assert errors == []
    return notes


@pytest.mark.parametrize(
    ("block", "text", "hint"),
    [
        ("config", 'ports = ["8080:80"]', "static = 8080 and to = 80"),
        ("config", 'ports = ["80"]', '"http" with to = 80'),
        ("config", 'ports = ["htp"]', 'did you mean "http"?'),
        ("config", 'args = ["${NOMAD_PORT_db}"]', 'add port "db" {}'),
        ("config", 'args = ["-c", "serve $NOMAD_HOST_PORT_HTTP"]', 'did you mean "http"?'),
        (
            "task",
            'template {\ndestination = "local/a"\ndata = "{{ env \\"NOMAD_ADDR_db\\" }}"\n}',
            '"NOMAD_ADDR_db" is not set',
        ),
        ("config", 'command = "httpd -f"', 'command = "httpd" and args = ["-f"]'),
        ("config", 'command = "a && b"', '"/bin/sh" and args = ["-c", "a && b"]'),
        ("config", 'command = "echo it\'s"', 'args = ["it\'s"]'),
        ("group", "update { min_healthy_time = 10 }", 'write min_healthy_time = "10s"'),
        ("task", "shutdown_delay = 30", 'write shutdown_delay = "30s"'),
    ],
)
def test_a_job_that_is_accepted_gets_a_warning(block, text, hint):
    (warning,) = warnings(**{block: text})
    assert hint in warning


@pytest.mark.parametrize(
    "config",
    [
        'ports = ["http", "admin-api", "${NOMAD_META_port}"]',
        'args = ["${NOMAD_PORT_admin_api}", "${NOMAD_PORT_admin-api}", "$NOMAD_PORT_http-x"]',
        'args = ["$${NOMAD_PORT_db:-80}", "$NOMAD_PORT_own"]',
        'command = "/opt/my app/run"\nargs = ["-f"]',
        'command = "httpd -f"\nentrypoint = ["sh", "-c"]',
    ],
)
def test_a_job_that_works_gets_no_warning(config):
    assert warnings('env { NOMAD_PORT_own = "1" }', config) == []


@pytest.mark.parametrize(
    ("task", "hint"),
    [
        ('resources { memory = "512MB" }', "Write memory = 512\n"),
        ('resources { memory = "1.5Gi" }', "Write memory = 1536\n"),
        ('resources { cpu = "100m" }', "in MHz and without a unit"),
        ('env { A = "${HOME:-x}" }', "$${"),
    ],
)
def test_an_error_says_what_to_write(task, hint):
    with pytest.raises(CliError) as caught:
        warnings(task)
    assert hint in str(caught.value)
