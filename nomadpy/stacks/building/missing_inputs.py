"""Stop a deployment from a checkout that lacks an input of the running release, or supply the deployed value."""

import dataclasses
import os
from collections.abc import Collection, Iterator, Sequence

from nomadpy.api_client.client import Client, Read, escaped
from nomadpy.api_client.errors import CliError
from nomadpy.api_client.settings import format_command
from nomadpy.importers.compose.binds import is_absent
from nomadpy.importers.inputs import Inputs
from nomadpy.importers.model import slug
from nomadpy.importers.service_inputs import NOT_STORED, Checkout, Fallbacks, ServiceInputs
from nomadpy.importers.stack_storage import StackStorage
from nomadpy.models.images import PREFIX
from nomadpy.models.stacks.variables import inputs_path
from nomadpy.runtime.printable import each_line, one_line
from nomadpy.stacks.building.sources import Sources
from nomadpy.stacks.deployed import StackState
from nomadpy.stacks.jobs import job_tasks
from nomadpy.stacks.release_files import uploaded_files, with_revealed_values
from nomadpy.stacks.stored_inputs import read_inputs


def input_reads(state: StackState) -> list[Read]:
    """Return what `RunningInputs` reads, for `Client.read_ahead`."""
    paths = [f"/v1/var/{inputs_path(job_id)}" for job_id in state.jobs]
    with_inputs = [job_id for job_id in state.jobs if job_id not in state.record.without_inputs]
    paths += [f"/v1/job/{escaped(job_id)}/versions" for job_id in with_inputs]
    return [Read(path, {"namespace": state.namespace}) for path in paths]


class RunningInputs:
    """What a stack's services were deployed with. Methods raise CliError."""

    def __init__(self, client: Client, state: StackState) -> None:
        self._client, self._state = client, state
        self._tasks: dict[str, ServiceInputs] = {}
        self._environments: dict[str, dict[str, str]] = {}
        """For the tasks whose inputs were not recorded."""
        with client.read_ahead(input_reads(state)):
            for job in (state.jobs[spec.id] for spec in state.specs):
                self._tasks |= (recorded := read_inputs(client, job)) or {}
                if recorded is None and job["ID"] not in state.record.without_inputs:
                    revealed = job_tasks(with_revealed_values(client, job))
                    self._environments |= {task.name: task.env or {} for _, task in revealed}

    def supply(self, inputs: Inputs, services: Sequence[str] = ()) -> Inputs:
        """Return inputs that fall back on the deployed variables and files. Those of `services` take precedence."""
        fallbacks, files = Fallbacks(inputs.fallbacks.stored), dict[str, bytes]()
        folder, selected = os.path.dirname(inputs.paths[0]), set(map(slug, services))
        uploaded = {
            mount: content
            for job in self._state.specs
            for mount, content in uploaded_files(self._client, job).items()
        }
        for task in sorted(self._tasks, key=selected.__contains__):
            deployed = self._tasks[task]
            for name, value in deployed.variables.items():
                if value is not None and value != NOT_STORED:
                    fallbacks.variables[name] = value
            for path, env in deployed.env_files.items():
                if NOT_STORED not in env.values():
                    fallbacks.env_files[path] = env
            for (owner, target), content in uploaded.items():
                mounts = [
                    mount for mount in deployed.mounted if f"{target}/".startswith(f"{mount}/")
                ]
                if owner == task and (mount := max(mounts, default="")):
                    local = os.path.abspath(os.path.join(folder, deployed.mounted[mount]))
                    if is_absent(inputs, local):
                        files[local + target.removeprefix(mount)] = content
        return _with_files(dataclasses.replace(inputs, fallbacks=fallbacks), files)

    def check(self, sources: Sources, storage: StackStorage, tasks: Collection[str]) -> None:
        """Raise CliError if one of these services lacks an input, unless the user chose to clear it."""
        lines = []
        for task in sorted(tasks):
            checkout, deployed = storage.checkouts[task], self._inputs_of(task)
            missing = [
                *self._missing_variables(task, checkout, deployed, storage.kept),
                *_missing_files(task, checkout, deployed, storage),
            ]
            lines += [f"  {task}: {', '.join(dict.fromkeys(missing))}"] if missing else []
            for name, value in checkout.inputs.variables.items():
                if value == "" and deployed.variables.get(name):
                    self._client.warn(
                        one_line(f'{name} had a value in service "{task}", and is now empty.')
                    )
        if lines and sources.clear_missing:
            self._client.warn(each_line(["Deploying without these inputs:", *lines]))
        elif lines:
            head = (
                "No changes were made, because this checkout lacks inputs of the running release:"
            )
            if sources.is_redeployment:
                head = "No changes were made, because the running release has inputs that are no longer stored:"
            raise CliError(each_line([head, *lines, *self._advice(sources)]))
        used = {name for task in tasks for name in storage.checkouts[task].inputs.variables}
        if (kept := sorted(used & storage.kept)) and not sources.is_redeployment:
            self._client.report(one_line(f"Keeping the deployed value of {', '.join(kept)}"))

    def _inputs_of(self, task: str) -> ServiceInputs:
        """A new or renamed service needs the password that the others have."""
        own = self._tasks.get(task, ServiceInputs())
        merged = ServiceInputs(compose_files=own.compose_files)
        for inputs in (*self._tasks.values(), own):
            merged.variables |= inputs.variables
            merged.env_files |= inputs.env_files
        return merged

    def _missing_variables(
        self, task: str, checkout: Checkout, deployed: ServiceInputs, kept: set[str]
    ) -> Iterator[str]:
        for name, value in checkout.inputs.variables.items():
            before = deployed.variables.get(name)
            if before and checkout.defaults.get(name, {before}) != {before} and value is None:
                yield f"the variable {name}"
            elif before and name in kept and value != before:
                yield f"the variable {name} (another service has a different value)"
        for name, (value, unset) in checkout.environment.items():
            before = self._environments.get(task, {}).get(name, "")
            if before.replace("$${", "${") not in ("", value):
                # The text after a $ may be part of a password.
                yield from (
                    f"the variable {word}" if word.isupper() else f"a variable in {name}"
                    for word in unset
                )

    def _advice(self, sources: Sources) -> list[str]:
        if sources.is_redeployment:
            return [
                "Store them with `nomadpy stack env set`, or deploy without them with `nomadpy stack redeploy -clear-missing`."
            ]
        if sources.keep_missing:
            return [
                "The cluster has no single deployed value to keep for these. Supply them, or add "
                "-clear-missing to deploy without them."
            ]
        words, namespace = ["-env-file", ".env", self._state.name], self._state.namespace
        share = format_command(self._client.settings, "stack env set", words, namespace=namespace)
        return [
            "Check for a missing .env, -env-file or -f.",
            "To keep the deployed values, add -keep-missing.",
            "To deploy without them, add -clear-missing.",
            f"To share variables with your team and CI, run this in a checkout that has them: {share}",
        ]


def _missing_files(
    task: str, checkout: Checkout, deployed: ServiceInputs, storage: StackStorage
) -> Iterator[str]:
    for path in sorted(checkout.absent_env_files):
        present = checkout.inputs.env_files[path]
        if names := sorted(deployed.env_files.get(path, {}).keys() - present.keys()):
            yield f"{', '.join(names)} from {path}" if present else f"the env_file {path}"
    for target, path in checkout.absent_mounts.items():
        backing = storage.deployed.mounts.get(task, {}).get(target)
        if backing and backing.kind == "files" and backing.source.startswith(("secrets/", PREFIX)):
            yield f"{path} (mounted at {target})"
    # If the service gained a file as well, one was renamed.
    if set(checkout.inputs.compose_files) <= set(deployed.compose_files):
        dropped = (path for path in deployed.compose_files if path not in storage.compose_files)
        yield from (f"the Compose file {path}" for path in dropped)


def _with_files(inputs: Inputs, files: dict[str, bytes]) -> Inputs:
    """files: by absolute path."""

    def load(path: str) -> bytes:
        content = files.get(os.path.abspath(path))
        return inputs.load(path) if content is None else content

    def list_files(directory: str) -> list[str] | None:
        if (directory := os.path.abspath(directory)) in files:
            return None
        names = [
            os.path.relpath(path, directory) for path in files if path.startswith(f"{directory}/")
        ]
        return sorted(names) if is_absent(inputs, directory) else inputs.list_files(directory)

    return dataclasses.replace(inputs, load=load, list_files=list_files)
