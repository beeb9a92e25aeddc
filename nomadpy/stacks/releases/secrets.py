"""Read and write a stack's secret variables, through references if the token cannot read them. Functions raise CliError."""

import json
import re
import weakref
from collections.abc import Iterable

from nomadpy.acl.workload import RELEASE_SUFFIX
from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError, ignoring_status
from nomadpy.api_client.routes.variables import Items, read_variable, write_items
from nomadpy.api_client.views import view
from nomadpy.importers.jobs.stack import Stack
from nomadpy.models.access.variable import Variable
from nomadpy.models.stacks.secret_references import references_in
from nomadpy.runtime.printable import in_sentence, one_line

PLAIN_VALUE_ADVICE = "Set settings that are not secret, such as host names and image tags, in the shell or with -env-file."
_OWNER = re.compile(r"^.*/(?=~)")
_denied_reads: weakref.WeakKeyDictionary[Client, set[tuple[str, str]]] = weakref.WeakKeyDictionary()
"""The namespaces and kinds of variables that each client could only match. Explaining a denial takes further requests."""
_COMMAND_ITEMS = ("command_", "entrypoint_")


def read_secret(
    client: Client,
    path: str,
    namespace: str,
    candidates: Items | None = None,
    *,
    optional: bool = False,
) -> Variable | None:
    """Like `read_variable`. For a token that can only list it, values are references or UNKNOWN.

    candidates: the items that it may have. Those that it has are returned as they are.
    """
    denied = _denied_reads.setdefault(client, set())
    kind = (namespace, _OWNER.sub("", RELEASE_SUFFIX.sub("/~release", path)))
    if kind in denied:
        with ignoring_status(403):
            return _match(client, path, namespace, candidates)
    try:
        return read_variable(client, path, namespace)
    except ApiError as denial:
        if denial.code != 403:
            raise
        # Servers of 0.5.0 lack the route.
        with ignoring_status(403, 404, 405, 501):
            variable = _match(client, path, namespace, candidates)
            denied.add(kind)
            return variable
        if optional:
            return None
        raise


def _match(client: Client, path: str, namespace: str, candidates: Items | None) -> Variable | None:
    body = {"Path": path, "Items": candidates}
    query = {"namespace": namespace}
    document = client.put("/v1/stacks/secrets/match", body, query, doing=f"reading {path}")
    return view(Variable, document) if document else None


def secret_items(
    client: Client,
    path: str,
    namespace: str,
    candidates: Items | None = None,
    *,
    optional: bool = False,
) -> Items:
    """Like `read_secret`, but return its items, or none."""
    variable = read_secret(client, path, namespace, candidates, optional=optional)
    return dict(variable.items or {}) if variable else {}


def store_secret(client: Client, path: str, items: Items, namespace: str) -> None:
    """Replace a variable's items. The servers fill in any references."""
    if not any(map(references_in, items.values())):
        write_items(client, path, items, namespace)
        return
    body = {"Path": path, "Items": items}
    query = {"namespace": namespace}
    client.put("/v1/stacks/secrets/store", body, query, doing=f'storing variable "{path}"')


def check_references(stack: Stack) -> None:
    """Raise CliError if a job needs the value of a reference anywhere but in its release's variable."""
    for job in stack.jobs:
        reject_references([json.dumps(job.job)], f'job "{job.id}"')
    for variable in stack.variables:
        commands = (v for name, v in variable.imported.items() if name.startswith(_COMMAND_ITEMS))
        if names := {r.name for text in commands for r in references_in(text) if not r.is_one_word}:
            raise CliError(
                one_line(
                    f"No changes were made: this token cannot read {in_sentence(sorted(names))}, which has spaces or quotes "
                    f'and is part of the command of "{variable.job}". Pass it as an environment variable instead.'
                )
            )


def reject_references(texts: Iterable[str], subject: str) -> None:
    """Raise CliError if one of the texts has a reference. subject: what needs them, as a sentence names it."""
    if names := {reference.name for text in texts for reference in references_in(text)}:
        raise CliError(
            one_line(
                f"No changes were made: {subject} needs the value of {in_sentence(sorted(names))}, "
                f"which this token cannot read. {PLAIN_VALUE_ADVICE}"
            )
        )
