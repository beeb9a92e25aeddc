"""Stack.MatchSecrets and Stack.StoreSecrets: plan and deploy with secrets that the caller cannot read.

A caller that can list a variable learns its items' names, and gets references in place of a stack's stored values. It can
have them compared with a release's secrets, and with submit-job, stored where only the release's tasks read them.
"""

import functools
from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from nomadpy.acl.missing_permission import variable_refusal
from nomadpy.acl.permissions import Rights
from nomadpy.acl.workload import OF_JOBS, RELEASE_SUFFIX
from nomadpy.models.access.variable import Variable
from nomadpy.models.calls import VariableApply
from nomadpy.models.envelope import Answer
from nomadpy.models.job_owner import owning_stack
from nomadpy.models.stacks.calls import SecretsRequest
from nomadpy.models.stacks.secret_references import UNKNOWN, Reference, expand, reference_to
from nomadpy.models.stacks.variables import (
    INPUTS_ITEM,
    VARIABLES_PREFIX,
    inputs_path,
    variables_path,
)
from nomadpy.rpc.authorization import granted
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import jobs, variables
from nomadpy.rpc.methods import releases as methods
from nomadpy.runtime.errors import InvalidRequestError
from nomadpy.server.access.variables.endpoints import MAX_BYTES, path_error
from nomadpy.server.access.variables.stored_items import variable_reader
from nomadpy.server.kernel.endpoint_base import Services, written
from nomadpy.server.workloads.jobs.writes import single

_MAX_REQUEST_BYTES = 4 * MAX_BYTES
"""A reference can be longer than its value."""
_COMPOSE_SETTINGS = ("COMPOSE_PROFILES", "COMPOSE_PROJECT_NAME")
"""These are no secrets, and they decide which services a stack has."""

ReadItems = Callable[[str], Mapping[str, str]]


class _Inputs(msgspec.Struct):
    """What one task was deployed with, as in importers/service_inputs.py."""

    variables: dict[str, str | None] = {}
    env_files: dict[str, dict[str, str]] = {}
    mounted: dict[str, str] = {}
    compose_files: list[str] = []


class _Version(msgspec.Struct):
    job_modify_index: int
    digest: str
    tasks: dict[str, _Inputs]


class StackSecrets:
    """RPC handlers."""

    def __init__(self, services: Services) -> None:
        self._services = services
        services.router.register(methods.MATCH_SECRETS, self.match)
        services.router.register(methods.STORE_SECRETS, self.store)

    async def match(self, context: CallContext, request: SecretsRequest) -> Answer:
        """Return a variable without its values, or null. An item of a release that equals the request's repeats that."""
        namespace = _checked_namespace(request)
        rights = context.principal.rights
        path = request.path
        if not rights.allows_variable(namespace, path, "list"):
            raise variable_refusal("list", namespace, path)
        await self._services.queries.consistent()
        state = self._services.core.snapshot()
        if (stored := state.variable(namespace, path)) is None:
            return written(None)
        read = functools.partial(variable_reader(state, self._services.keyring), namespace)
        items = dict.fromkeys(read(path), UNKNOWN)
        if _has_stack_variables(path):
            items = _references(path, read(path))
        elif job_id := _job_of_inputs(path):
            job = state.job(namespace, job_id)
            source = variables_path((job and owning_stack(job)) or "")
            is_listed = rights.allows_variable(namespace, source, "list")
            items = {
                INPUTS_ITEM: _masked_inputs(read(path), source, read(source) if is_listed else {})
            }
        elif RELEASE_SUFFIX.search(path) and granted(jobs.PLAN.needs, rights, namespace):
            expander = _Expander(read, rights, namespace, path)
            for name, text in request.items.items():
                if read(path).get(name) == expander.expand(text):
                    items[name] = text
        variable = Variable(
            namespace=namespace,
            path=path,
            create_index=stored.create_index,
            modify_index=stored.modify_index,
            items=items,
        )
        return written(variable)

    async def store(self, context: CallContext, request: SecretsRequest) -> Answer:
        """Write a release's variable or a job's inputs, with values in place of the references."""
        namespace = _checked_namespace(request)
        rights = context.principal.rights
        path = request.path
        if not rights.allows_variable(namespace, path, "write"):
            raise variable_refusal("write", namespace, path)
        await self._services.queries.consistent()
        reader = variable_reader(self._services.core.snapshot(), self._services.keyring)
        read = functools.partial(reader, namespace)
        expander = _Expander(read, rights, namespace, path)
        if _job_of_inputs(path):
            items = {INPUTS_ITEM: _merged_inputs(read(path), request.items, expander)}
        elif RELEASE_SUFFIX.search(path):
            items = {name: expander.expand(text) for name, text in request.items.items()}
        else:
            raise InvalidRequestError("Path must be a release's variable or a job's inputs")
        write = VariableApply(op="set", path=path, items=items, options=request.options)
        # The reply has the values, so it must not reach the caller.
        reply = await self._services.router.call(variables.APPLY, write)
        if reply.conflict:
            raise InvalidRequestError(f'the variable "{path}" is locked', status=409)
        return written(None, reply.index)


class _Expander:
    """Replaces the references in one request's items, which are meant for the variable at `target`."""

    def __init__(self, read: ReadItems, rights: Rights, namespace: str, target: str) -> None:
        self._read = read
        self._may = functools.partial(rights.allows_variable, namespace)
        self._namespace = namespace
        self._target = target
        self._expanded_length = 0

    def expand(self, text: str) -> str:
        """Raises NomadError for a reference that the caller may not use."""
        return expand(text, self._value_of)

    def _value_of(self, reference: Reference) -> str:
        path = reference.path
        if not _has_stack_variables(path):
            raise InvalidRequestError("a reference must name one of a stack's stored variables")
        # Otherwise, the caller could read the copy.
        needed = "read" if self._may(self._target, "read") else "list"
        if not self._may(path, needed):
            raise variable_refusal(needed, self._namespace, path)
        if (value := self._read(path).get(reference.name)) is None:
            raise InvalidRequestError(
                f'the variable "{path}" has changed since it was read; try again', status=409
            )
        self._expanded_length += len(value)
        if self._expanded_length > _MAX_REQUEST_BYTES:
            raise InvalidRequestError("variables are limited to 64KiB in total size")
        return value


def _checked_namespace(request: SecretsRequest) -> str:
    if path_error(request.path) or not request.path.startswith(f"{OF_JOBS}/"):
        raise InvalidRequestError(f"Path must be that of a variable below {OF_JOBS}")
    if sum(len(name) + len(text) for name, text in request.items.items()) > _MAX_REQUEST_BYTES:
        raise InvalidRequestError(f"Items are limited to {_MAX_REQUEST_BYTES >> 10} KiB")
    return single(request.options)


def _has_stack_variables(path: str) -> bool:
    stack = path.removeprefix(VARIABLES_PREFIX).partition("/")[0]
    paths = (variables_path(stack), variables_path(stack, previews=True))
    return path in paths and not path_error(path)


def _job_of_inputs(path: str) -> str:
    """Return the job whose inputs are at this path, or ""."""
    job_id = path.removeprefix(f"{OF_JOBS}/").rpartition("/")[0]
    return job_id if path == inputs_path(job_id) else ""


def _references(path: str, items: Mapping[str, str]) -> dict[str, str]:
    return {
        name: value if name in _COMPOSE_SETTINGS else reference_to(path, name, value)
        for name, value in items.items()
    }


def _versions(items: Mapping[str, str]) -> list[_Version]:
    """A damaged variable has none. The decoder's error could quote a value."""
    try:
        return msgspec.json.decode(items.get(INPUTS_ITEM, "[]"), type=list[_Version])
    except msgspec.DecodeError, RecursionError:
        return []


def _replace_values(version: _Version, replacement: Callable[[str, str], str]) -> None:
    """replacement: takes a variable's name and its value, which is not empty."""
    for task in version.tasks.values():
        tables: list[dict[str, Any]] = [task.variables, *task.env_files.values()]
        for table in tables:
            table.update({name: replacement(name, text) for name, text in table.items() if text})


def _masked_inputs(items: Mapping[str, str], source: str, stored: Mapping[str, str]) -> str:
    references = _references(source, stored)
    versions = _versions(items)
    for version in versions:
        _replace_values(
            version, lambda name, text: references[name] if stored.get(name) == text else UNKNOWN
        )
    return msgspec.json.encode(versions).decode()


def _merged_inputs(stored: Mapping[str, str], given: Mapping[str, str], expander: _Expander) -> str:
    """The caller has seen the earlier versions without their values, so those stay as they are stored."""
    if not (versions := _versions(given)):
        raise InvalidRequestError(f'the item "{INPUTS_ITEM}" must list the inputs of a job')
    *earlier, newest = versions
    _replace_values(newest, lambda _, text: expander.expand(text))
    digests = {version.digest for version in earlier}
    kept = [version for version in _versions(stored) if version.digest in digests]
    while len(text := msgspec.json.encode([*kept, newest])) + len(INPUTS_ITEM) > MAX_BYTES and kept:
        del kept[0]
    return text.decode()
