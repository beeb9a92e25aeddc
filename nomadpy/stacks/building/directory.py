"""Name the stack and the services of the project in the current directory, without converting it. Functions raise CliError."""

import os

from nomadpy.api_client.errors import CliError, UsageError
from nomadpy.importers.compose.loading.merging import TAGS
from nomadpy.importers.compose.project import project_name
from nomadpy.importers.model import slug
from nomadpy.local.application import application_files, is_compose
from nomadpy.runtime.errors import NomadError
from nomadpy.stacks.building.sources import Sources


def current_stack() -> str:
    """Return the name that a plain `up` would deploy."""
    return current_project()[0]


def current_project() -> tuple[str, set[str]]:
    """Return that name, and the services in the top-level Compose files."""
    try:
        paths = application_files([])
    except UsageError:
        raise UsageError(
            "The current directory has no Compose file or job file. Change to a project's directory, or name its stack. "
            "To see what is deployed, run `nomadpy stack ls` or `nomadpy job status`."
        ) from None
    if not is_compose(paths):
        return slug(os.path.basename(os.getcwd())), set()
    inputs = Sources(paths=paths).inputs()
    try:
        documents = [document for path in paths for document in inputs.parse(path, None, TAGS)]
        services = {name for document in documents for name in document["services"].entries()}
        return slug(project_name(inputs)), services
    except NomadError as error:
        raise CliError(
            f"Cannot tell which stack this directory deploys: {error.message}"
        ) from error
