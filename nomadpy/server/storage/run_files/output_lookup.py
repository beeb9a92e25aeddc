"""RunFile.FindOutputs: find the outputs of finished runs that become a new run's inputs.

Nothing is copied. Files are stored by namespace and digest, and they stay for as long as any run refers to them.
"""

import bisect

from msgspec.structs import replace

from nomadpy.models.calls.runs import FoundOutputs, OutputsRequest
from nomadpy.models.jobs.run import SUCCEEDED, Run
from nomadpy.models.jobs.run_files import MAX_FILES, RunFile
from nomadpy.models.jobs.run_outputs import RunOutput, subdirectories
from nomadpy.rpc.dispatch import CallContext
from nomadpy.rpc.methods import run_files
from nomadpy.runtime.errors import ConflictError, InvalidRequestError, NotFoundError, TooLargeError
from nomadpy.runtime.event_loop.task_pacing import in_steps
from nomadpy.server.kernel.endpoint_base import Services
from nomadpy.server.workloads.runs import access


class OutputLookup:
    """The RPC handler."""

    def __init__(self, services: Services) -> None:
        self._core = services.core
        self._queries = services.queries
        services.router.register(run_files.FIND_OUTPUTS, self.find)

    async def find(self, context: CallContext, request: OutputsRequest) -> FoundOutputs:
        """Return the selected files. The caller needs the same access as for downloading them."""
        await self._queries.consistent()
        namespace = request.options.namespace
        rights = context.principal.rights
        trees: dict[str, _Tree] = {}
        files: list[RunFile] = []
        async for source in in_steps(request.sources):
            if not source.run:
                raise InvalidRequestError("each entry of InputsFrom needs the ID of a run")
            if source.run not in trees:
                snapshot = self._core.snapshot()
                try:
                    row = access.find_run(
                        snapshot, rights, namespace, source.run, access.READ_FILES
                    )
                except NotFoundError as error:
                    raise NotFoundError(
                        f"cannot use the outputs of {source.run[:200]!r}: {error.message}"
                    ) from error
                _check_source(row.run, namespace)
                trees[source.run] = _Tree(row.run)
            files += trees[source.run].select(source)
            if len(files) > MAX_FILES:
                raise TooLargeError(f"a run's inputs are limited to {MAX_FILES} files")
        return FoundOutputs(files=tuple(files))


def _check_source(run: Run, namespace: str) -> None:
    if run.namespace != namespace:
        raise InvalidRequestError(
            f'run {run.id} is in namespace "{run.namespace}", and outputs can be passed only within a '
            "namespace; download them and upload them again"
        )
    if not run.finished:
        raise ConflictError(f"run {run.id} is still {run.state}; wait for it first")


class _Tree:
    """A finished run's outputs by path."""

    def __init__(self, run: Run) -> None:
        self._run = run
        self._files = {
            f"{directory}/{file.name}".removeprefix("/"): file
            for instance, directory in zip(run.instances, subdirectories(run), strict=True)
            for file in instance.outputs
        }
        self._paths = sorted(self._files)

    def select(self, source: RunOutput) -> list[RunFile]:
        """Return at least one file, under its name as an input."""
        run = self._run
        if file := self._files.get(source.output):
            return [replace(file, name=source.name or source.output)]
        prefix = _as_prefix(source.output)
        start = bisect.bisect_left(self._paths, prefix)
        end = bisect.bisect_right(self._paths, prefix, key=lambda path: path[: len(prefix)])
        paths = self._paths[start:end]
        if not paths:
            subject = f"output {source.output[:300]!r}" if source.output else "outputs"
            example = f"; its first is {self._paths[0]!r}" if self._paths else ""
            raise NotFoundError(f"run {run.id} has no {subject}{example}")
        if run.state != SUCCEEDED:
            raise ConflictError(
                f'run {run.id} has the state "{run.state}", so some of its outputs may be missing; '
                "name each file that you want"
            )
        new_prefix = _as_prefix(source.name) or prefix
        return [
            replace(self._files[path], name=new_prefix + path.removeprefix(prefix))
            for path in paths
        ]


def _as_prefix(directory: str) -> str:
    return f"{directory.removesuffix('/')}/" if directory else ""
