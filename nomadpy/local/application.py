"""Find the files of the application in the current directory."""

import glob
import os
import re

from nomadpy.api_client.errors import UsageError
from nomadpy.local.text_input import read_job_text

COMPOSE_FILES = ("compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml")
_COMPOSE_KEY = re.compile(r"""^(\s{0,4}"|'|)(services|include)["']?\s*:""", re.MULTILINE)


def application_files(named: list[str]) -> list[str]:
    """Return the named files, or else those that Docker Compose would use, or else the job files. Raises UsageError."""
    if "-" in named:
        raise UsageError("-f needs a file, because builds are relative to its directory")
    if named:
        return named
    if listed := os.environ.get("COMPOSE_FILE"):
        return listed.split(os.pathsep)
    for path in filter(os.path.exists, COMPOSE_FILES):
        overrides = (
            f"{path.partition('.')[0]}.override.{extension}" for extension in ("yaml", "yml")
        )
        return [path, *list(filter(os.path.exists, overrides))[:1]]
    if jobs := sorted([*glob.glob("*.nomad.hcl"), *glob.glob("*.nomad")]):
        return jobs
    raise UsageError(
        "No compose.yaml, docker-compose.yml, *.nomad.hcl or *.nomad file in the current directory. "
        "Specify a file with -f."
    )


def is_compose(paths: list[str]) -> bool:
    """Whether they are Compose files. Job files can be YAML or JSON too, so the first file's keys decide."""
    if os.path.basename(paths[0]) in COMPOSE_FILES:
        return True
    is_data = paths[0].lower().endswith((".yaml", ".yml", ".json"))
    return is_data and bool(_COMPOSE_KEY.search(read_job_text(paths[0])))
