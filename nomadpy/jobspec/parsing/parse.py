"""Parse a job file into a job in wire case. Supports both of the API's JSON forms and their YAML equivalents."""

import json
from typing import Any

from nomadpy.jobspec.parsing.decode import decode, load_json
from nomadpy.jobspec.parsing.document import Fields, Items, Node, read_json, read_yaml
from nomadpy.jobspec.parsing.file_fields import Schemas, job_fields
from nomadpy.models.jobs.job import Job
from nomadpy.runtime.errors import InvalidRequestError


def parse(
    text: str, *, name: str = "job", schemas: Schemas = lambda _driver: None
) -> dict[str, Any]:
    """Decode a job from JSON or YAML, with or without the `{"Job": {...}}` wrapper.

    name: the file name for errors. A `.json` or `.yaml` extension selects the format; otherwise, the first character
    does. schemas: each driver's Config schema. Raises InvalidRequestError (400) with the error's location.
    """
    if not text.strip():
        raise InvalidRequestError(f"{name}: the job is empty")
    lowered = name.lower()
    yaml = lowered.endswith((".yaml", ".yml"))
    if not yaml and (lowered.endswith(".json") or text.lstrip().startswith("{")):
        document = checked_json(text, name)
    else:
        document = read_yaml(text, name)
    return decode(job_fields(unwrap(document, name), Job, name, schemas), Job, path="Job")


def checked_json(text: str, name: str) -> Node:
    """Parse JSON into a tree. Raises InvalidRequestError with the error's position."""
    try:
        load_json(text.encode("utf-8", "replace"))
    except InvalidRequestError as error:
        raise InvalidRequestError(f"{name}{_json_error_position(text)}: {error.message}") from error
    return read_json(text, name)


def unwrap(document: Node, name: str = "job") -> Fields:
    """Return the job, with or without a `Job` wrapper. Raises InvalidRequestError."""
    if not isinstance(document, Fields):
        raise InvalidRequestError(f"{name}: a job must be a map of fields, not {_kind(document)}")
    wrapped = [entry.node for entry in document.entries if entry.key.lower() == "job"]
    inner = wrapped[0] if wrapped else document
    if not isinstance(inner, Fields):
        raise InvalidRequestError(f'{name}: "Job" must be a map of fields, not {_kind(inner)}')
    return inner


def _json_error_position(text: str) -> str:
    """Return a JSON syntax error's position as ":LINE,COLUMN", or "" if unknown."""
    try:
        json.loads(text)
    except json.JSONDecodeError as problem:
        return f":{problem.lineno},{problem.colno}"
    except ValueError, RecursionError:
        pass
    return ""


def _kind(node: Node) -> str:
    if isinstance(node, Fields):
        return "a map"
    if isinstance(node, Items):
        return "a list"
    if node.value is None:
        return "nothing"
    return "text" if isinstance(node.value, str) else node.text
