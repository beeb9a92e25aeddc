"""Job versions, template diffs and short IDs, typed against a development agent."""

import os
import re
import subprocess
import sys

import pytest

from nomadpy.demo.client import until

pytestmark = [pytest.mark.real_time, pytest.mark.slow]

JOB = """# {comment}
job "site" {{
  update {{
    min_healthy_time  = "100ms"
    progress_deadline = "0"
  }}
  group "site" {{
    restart {{
      attempts = 0
      mode     = "fail"
    }}
    task "site" {{
      driver = "raw_exec"
      config {{
        command = "{command}"
        args    = ["600"]
      }}
      template {{
        destination = "local/site.conf"
        data        = <<EOT
host = example.org
port = {port}
user = site
EOT
      }}
    }}
  }}
}}
"""
GOOD = JOB.format(comment="works", command="/bin/sleep", port=80)
BAD = JOB.format(comment="broken", command="/no/such/program", port=8080)
FAILS_ON_STDOUT = """job "report" {
  type = "batch"
  group "report" {
    restart { attempts = 0 }
    reschedule { attempts = 0 }
    task "report" {
      driver = "raw_exec"
      config {
        command = "/bin/sh"
        args    = ["-c", "echo no database; exit 1"]
      }
    }
  }
}
"""
VOLUME = """type = "host"
name = "data"
plugin_id = "mkdir"
capability {
  access_mode     = "single-node-writer"
  attachment_mode = "file-system"
}
"""


@pytest.fixture
def nomadpy(dev_agent):
    environment = {**os.environ, "NOMAD_ADDR": f"http://{dev_agent.address}"}

    def run(line, text="", status=0):
        command = [sys.executable, "-m", "nomadpy", *line.split()]
        done = subprocess.run(
            command, env=environment, input=text, capture_output=True, text=True, timeout=120
        )
        assert done.returncode == status, f"{line}: {done.stdout}{done.stderr}"
        return done.stdout + done.stderr

    run.environment = environment
    return run


def test_a_failed_version_is_shown_and_reverted_with_its_source(nomadpy, dev_agent):
    def deployment_is(status):
        until(
            lambda: (dev_agent.get("/v1/job/site/deployment") or {}).get("Status") == status,
            seconds=60,
            what=f"a {status} deployment",
        )

    nomadpy("job run -detach -", GOOD)
    deployment_is("successful")
    assert "has no earlier stable version" in nomadpy("job revert site", status=1)

    plan = [line.strip() for line in nomadpy("job plan -", BAD, status=1).splitlines()]
    start = plan.index("+/- EmbeddedTmpl:") + 1
    assert plan[start : start + 4] == [
        "host = example.org",
        "- port = 80",
        "+ port = 8080",
        "user = site",
    ]

    nomadpy("job run -detach -", BAD)
    deployment_is("failed")
    results = re.findall(r"Deployment += (\w+)", nomadpy("job history site"))
    assert results == ["failed", "successful"]

    assert "Reverting to version 0" in nomadpy("job revert -detach site")
    assert dev_agent.get("/v1/job/site")["Version"] == 2
    assert nomadpy("job inspect -hcl site") == GOOD
    assert "identical to the current one" in nomadpy("job revert -detach site 0")
    nomadpy("job stop -purge -detach site")


def test_an_error_on_stdout_is_shown_if_stderr_is_empty(nomadpy):
    output = nomadpy("job run -wait -", FAILS_ON_STDOUT, status=1)
    assert re.search(r'Last stdout lines of task "report" .*:\n +\| no database\n', output), output
    nomadpy("job stop -purge -detach report")


def test_volume_commands_accept_the_short_ids_that_they_print(nomadpy, dev_agent):
    nomadpy("volume create -", VOLUME)
    (volume,) = dev_agent.get("/v1/volumes", type="host")
    short_id, _, _, _, short_node, *_ = nomadpy("volume status").splitlines()[1].split()
    assert (short_id, short_node) == (volume["ID"][:8], volume["NodeID"][:8])

    assert short_id in nomadpy(f"volume status -node {short_node}")
    assert volume["ID"] in nomadpy(f"volume create -id {short_id} -", VOLUME)
    spec = f'id = "{short_id}"\nnode_id = "{short_node}"\n{VOLUME}'
    assert volume["ID"] in nomadpy("volume create -", spec)
    assert "No volume matches" in nomadpy("volume create -id zzzz -", VOLUME, status=1)
    nomadpy(f"volume delete {short_id}")


def test_the_event_stream_accepts_a_short_id_as_a_key(nomadpy, dev_agent):
    short_id = dev_agent.get("/v1/nodes")[0]["ID"][:8]
    command = ["timeout", "60", sys.executable, "-m", "nomadpy", "event", "stream"]
    with subprocess.Popen(
        [*command, f"Node:{short_id}"], env=nomadpy.environment, stdout=subprocess.PIPE, text=True
    ) as stream:
        first = stream.stdout.readline()
        stream.terminate()
    assert "NodeRegistration" in first
