"""Render the templates of one task: all before it starts, and those whose inputs change while it runs."""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any

import msgspec

from nomadpy.agent.alloc_dir.task_dir import DirectoryError, TaskDirectories
from nomadpy.agent.drivers.base import no_input
from nomadpy.agent.hooks.base import HookedTask, HookState, SetupError
from nomadpy.agent.task_env import TaskEnvironment, group_of
from nomadpy.agent.template import saved_state
from nomadpy.agent.template.changes import Reaction, reaction
from nomadpy.agent.template.definitions import Definition, definitions
from nomadpy.agent.template.environment_file import EnvironmentFileError, parse
from nomadpy.agent.template.messages import Rendered, RenderRequest
from nomadpy.agent.template.reads import ConsulReader, TaskReads, VaultReader
from nomadpy.agent.template.saved_state import Memory
from nomadpy.agent.template.settings import TemplateSettings, Wait
from nomadpy.agent.template.watches import Followed, Watches
from nomadpy.agent.template.worker_client import Renderer
from nomadpy.jobspec.template import limits
from nomadpy.jobspec.template.inputs import CURRENT_TOKEN, VAULT_KINDS, Input
from nomadpy.models.allocations.template_inputs import KIND, MODE, VERSION
from nomadpy.models.jobs.task_blocks import ChangeScript
from nomadpy.runtime.clock import Clock
from nomadpy.runtime.entropy import Entropy
from nomadpy.runtime.errors import NomadError
from nomadpy.runtime.event_loop.notifier import wait_at_most
from nomadpy.runtime.units import SECOND

REPORT_AFTER_S = 3.0
"""How long an input may be missing or unreadable before a task event reports it."""
UNANSWERED_S = 30.0
"""The same, for a read that is still in progress. A slow read does not mean that the input is missing."""
AGAIN_S = 30.0
"""The retry interval when rendering fails because of a client error."""
_NAMED = 5


@dataclass(kw_only=True)
class TemplateParts:
    """State shared by all templates on a node. Features set the readers of Vault and Consul."""

    settings: TemplateSettings
    watches: Watches
    renderer: Renderer
    directories: TaskDirectories
    clock: Clock
    entropy: Entropy
    vault: VaultReader
    consul: ConsulReader | None = None
    has_builtin_vault: Callable[[HookedTask], bool] = lambda _: False
    seen: dict[tuple[str, str], dict[Input, Any]] = field(default_factory=dict)
    """Cached inputs by allocation and task, so that a task can restart while servers are unreachable."""

    written: dict[tuple[str, str], Memory] = field(default_factory=dict)
    """By allocation and task, with digests of the files as last written, so that a restart can leave them alone."""

    secret_values: dict[tuple[str, str], dict[str, str]] = field(default_factory=dict, repr=False)
    """By allocation and task, what its `secret` blocks had when it last started."""

    def reads(self, subject: HookedTask) -> TaskReads:
        """Return the reader for a task's inputs."""
        return TaskReads(subject, self.directories, self.settings, self.vault, self.consul)

    def forget(self, alloc_id: str) -> None:
        """Drop the cached state of a terminal allocation."""
        for kept in (self.seen, self.written, self.secret_values):
            for key in [key for key in kept if key[0] == alloc_id]:
                del kept[key]


class TaskTemplates:
    """A task's templates. Create one each time the task is started or restored, and close it after use."""

    def __init__(self, parts: TemplateParts, subject: HookedTask, state: HookState) -> None:
        """state: where Memory is kept."""
        self._parts = parts
        self._subject = subject
        self._state = state
        self._reads = parts.reads(subject)
        self._key = (subject.alloc.id, subject.task.name)
        self._followed = Followed(parts.watches, self._reads.of, parts.seen.get(self._key, {}))
        self._last_message = ""
        self._environment: dict[str, str] = {}
        self._rendered_from: dict[Input, Any] = {}
        """The values that the last render used. Newer ones may have arrived while it ran."""

    def close(self) -> None:
        """Stop watching all inputs."""
        if known := self._followed.known():
            self._parts.seen[self._key] = known
        self._followed.close()

    # -- before the start -------------------------------------------------------------------------

    async def start(self) -> dict[str, str]:
        """Write all files; returns the variables of templates with `env`. Waits for inputs that are missing.

        Raises SetupError for a template that cannot be rendered."""
        parts, subject = self._parts, self._subject
        environment = await subject.environment()
        defined = await definitions(subject, environment, self._reads, parts.settings)
        self._environment = self._names(environment)
        policy = subject.task.restart_policy or group_of(subject.alloc).restart_policy
        if self._key not in parts.written or (policy is not None and policy.render_templates):
            parts.written[self._key] = Memory(
                seed=parts.entropy.token_bytes(16), started_ns=parts.clock.now_ns()
            )
        before = parts.written[self._key]
        memory = Memory(seed=before.seed, started_ns=before.started_ns)
        rendered = await self._complete(defined, memory)
        variables: dict[str, str] = {}
        for template, result in zip(defined, rendered, strict=True):
            if template.env:
                variables.update(_variables(template, result.output))
        names = {name for result in rendered for name in result.names}
        known = self._rendered_from
        await self._save(
            msgspec.structs.replace(
                memory,
                environment={k: v for k, v in self._environment.items() if k in names},
                inputs=sorted(known),
                read=memory.digest_of(known),
                outputs={
                    template.name: memory.digest(result.output)
                    for template, result in zip(defined, rendered, strict=True)
                },
            )
        )
        return variables

    async def _complete(self, defined: Sequence[Definition], saved: Memory) -> list[Rendered]:
        """Render until nothing is missing. Each file is written when it can be: another template may read it."""
        written: dict[str, bytes] = {}
        earlier = self._parts.written[self._key].outputs
        clock = self._parts.clock
        started_s = clock.monotonic()
        while True:
            upcoming = self._followed.changes.upcoming
            rendered = await self._render(defined, saved)
            for number, (template, result) in enumerate(zip(defined, rendered, strict=True)):
                if result.error:
                    raise SetupError(
                        f"template {template.name!r} cannot be rendered: {result.error}"
                    )
                _check_deployed(
                    template, result, lambda: self._parts.has_builtin_vault(self._subject)
                )
                if result.missing and self._all_read([result]) and template.name in earlier:
                    rendered[number] = await self._from_file(template, result)
                elif not result.missing and written.get(template.name) != result.output:
                    if not await self._is_current(template, result.output):
                        await self._write(template, result.output)
                    written[template.name] = result.output
            missing = sorted({needed for result in rendered for needed in result.missing})
            if not missing:
                return rendered
            known = self._followed.known()
            resolved = [item for item in missing if item in known or self._followed.problem(item)]
            remaining_s = (
                started_s + (REPORT_AFTER_S if resolved else UNANSWERED_S) - clock.monotonic()
            )
            await wait_at_most(upcoming, max(remaining_s, 0))
            # An input that arrived during the render is no longer missing.
            if not upcoming.is_set():
                self._emit_event(
                    f"Templates are waiting for {self._describe_missing(resolved or missing)}"
                )
                await upcoming.wait()

    async def _is_current(self, template: Definition, output: bytes) -> bool:
        """Whether an earlier start has written this output. The task may have edited the file since, as it may on Nomad."""
        before = self._parts.written[self._key]
        # An artifact may have been unpacked over the file.
        if self._subject.task.artifacts or before.outputs.get(template.name) != before.digest(
            output
        ):
            return False
        return await self._content(template) is not None

    async def _from_file(self, template: Definition, result: Rendered) -> Rendered:
        """A task whose input was deleted restarts with the file that it has; `result` if there is none."""
        content = await self._content(template)
        if content is None or (template.env and len(content) >= limits.MAX_FILE):
            return result
        self._report_stale_files([(template, result)])
        return msgspec.structs.replace(result, output=content, missing=[])

    async def _content(self, template: Definition) -> bytes | None:
        try:
            return await self._parts.directories.read(
                self._subject.alloc.id, template.target.folder, template.target.name
            )
        except OSError, DirectoryError:
            return None

    # -- while the task runs ----------------------------------------------------------------------

    async def keep(self) -> None:
        """Write changed files and notify the task. Returns when nothing can change anymore or the task restarts."""
        memory = saved_state.decode(self._state.saved)
        if memory is None:
            return
        self._parts.written.setdefault(self._key, memory)
        environment = await self._subject.environment()
        self._environment = self._names(environment)
        defined = await definitions(self._subject, environment, self._reads, self._parts.settings)
        defined = [template for template in defined if not template.once]
        memory = await self._run_first_render_scripts(defined, memory)
        if not defined or not memory.inputs:
            return
        self._followed.follow(memory.inputs)
        while True:
            upcoming = self._followed.changes.upcoming
            known = self._followed.known()
            if len(known) < len(memory.inputs) or memory.digest_of(known) == memory.read:
                await upcoming.wait()
                continue
            try:
                changed = await self._update(defined, memory)
            except SetupError as cause:
                self._emit_event(f"Templates were not updated: {cause.message}")
                await asyncio.sleep(AGAIN_S)
                continue
            if changed is None:
                return
            memory = changed

    async def _update(self, defined: Sequence[Definition], saved: Memory) -> Memory | None:
        """Render with changed inputs, and react. None when the task is restarted."""
        waited_s = 0.0
        while True:
            upcoming = self._followed.changes.upcoming
            rendered = await self._render(defined, saved)
            if not self._all_read(rendered):
                await upcoming.wait()
                continue
            results = list(zip(defined, rendered, strict=True))
            changed = [
                (template, result.output)
                for template, result in results
                if not (result.error or result.missing)
                and saved.digest(result.output) != saved.outputs.get(template.name)
            ]
            wait = _longest(template.wait for template, _ in changed)
            if wait.least_s <= waited_s:
                break
            await self._wait_for_quiescence(wait)
            waited_s = wait.least_s
        self._report_stale_files(results)
        known = self._rendered_from
        saved = msgspec.structs.replace(saved, inputs=sorted(known), read=saved.digest_of(known))
        waiting = {
            template.name: saved.digest(out)
            for template, out in changed
            if template.change_mode == MODE
        }
        changed = [
            (template, output) for template, output in changed if template.change_mode != MODE
        ]
        self._report(waiting, saved)
        saved = msgspec.structs.replace(saved, reported=waiting)
        written = [
            (template, output)
            for template, output in changed
            if await self._try_write(template, output)
        ]
        actions = reaction([template for template, _ in written])
        if actions.restart or actions.signals or actions.scripts:
            await asyncio.sleep(self._parts.entropy.uniform(0.0, actions.splay_s))
        if actions.restart:
            # The next start records what the task has seen; until then, a new agent process would also restart it.
            self._subject.restart("Template with change_mode restart re-rendered")
            return None
        await self._react(actions)
        outputs = {template.name: saved.digest(output) for template, output in written}
        saved = msgspec.structs.replace(saved, outputs={**saved.outputs, **outputs})
        await self._save(saved)
        return saved

    def _report(self, waiting: dict[str, bytes], kept: Memory) -> None:
        """Report changed files that require a deployment. The task keeps the old ones until then."""
        unreported = [name for name, digest in waiting.items() if kept.reported.get(name) != digest]
        if unreported:
            job = self._subject.alloc.job
            self._subject.say(
                f"Inputs of template {unreported[0]!r} changed; a deployment will apply the change",
                kind=KIND,
                details={VERSION: str(job.version if job is not None else 0)},
            )

    async def _wait_for_quiescence(self, wait: Wait) -> None:
        """Wait until the inputs have been stable for the quiet period, or the maximum wait has passed."""
        clock = self._parts.clock
        end = clock.monotonic() + wait.most_s
        while (remaining_s := end - clock.monotonic()) > 0:
            if not await wait_at_most(
                self._followed.changes.upcoming, min(wait.least_s, remaining_s)
            ):
                return

    async def _run_first_render_scripts(
        self, defined: Sequence[Definition], saved: Memory
    ) -> Memory:
        """Run the change scripts that are configured for the first render."""
        scripts = [template.script for template in defined if template.change_mode == "script"]
        first = [script for script in scripts if script is not None and script.run_on_first_render]
        if saved.greeted or not first:
            return saved
        await self._react(Reaction(scripts=first))
        saved = msgspec.structs.replace(saved, greeted=True)
        await self._save(saved)
        return saved

    async def _react(self, actions: Reaction) -> None:
        for signal in actions.signals:
            self._subject.signal(signal, "Template re-rendered")
        for script in actions.scripts:
            problem = await self._run_script(script)
            if problem:
                self._subject.say(f"Template change script {script.command} {problem}")
            else:
                self._subject.say(
                    f"Template successfully ran script {script.command} with arguments:"
                    f" [{' '.join(script.args or ())}]. Exit code: 0"
                )
            if problem and script.fail_on_error:
                self._subject.restart(f"Template change script {problem}", failed=True)

    async def _run_script(self, script: ChangeScript) -> str:
        """Return an error message, or "" on success. The script's output is not shown, since it may contain secrets."""
        command = [script.command or "", *(script.args or ())]
        limit_s = (script.timeout or 5 * SECOND) / SECOND
        try:
            async with asyncio.timeout(limit_s):
                async for piece in self._subject.exec(command, no_input()):
                    if piece.channel == "exit":
                        return f"exited with code {piece.exit_code}" if piece.exit_code else ""
        except TimeoutError:
            return f"timed out after {limit_s:g}s"
        except NomadError as cause:
            return f"could not run: {cause.message}"
        return "finished without an exit code"

    # -- helpers -----------------------------------------------------------------------------------

    def _names(self, environment: TaskEnvironment) -> dict[str, str]:
        """Return what the `env` function sees."""
        names, token = environment.template_names, self._subject.prepared.env.get("VAULT_TOKEN")
        # The built-in Vault's token comes with an address, and is never replaced.
        is_builtin = "VAULT_ADDR" in self._subject.prepared.env
        if token and names.get("VAULT_TOKEN") == token and not is_builtin:
            return names | {"VAULT_TOKEN": CURRENT_TOKEN}
        return names

    async def _render(self, defined: Sequence[Definition], saved: Memory) -> list[Rendered]:
        """Render all templates with the known inputs, and watch the inputs that they use."""
        known = list(self._followed.known().items())
        rendered = [
            await self._parts.renderer.render(
                RenderRequest(
                    source=template.source,
                    known=known,
                    environment=self._environment | saved.environment,
                    namespace=self._subject.alloc.namespace,
                    denied=list(self._parts.settings.denied),
                    now_ns=saved.started_ns,
                    seed=saved.digest(template.name.encode()),
                )
            )
            for template in defined
        ]
        used = {needed for result in rendered for needed in result.used}
        if len(used) > limits.MAX_INPUTS:
            raise SetupError(
                f"templates read {len(used)} variables, secrets, services and files; the limit is {limits.MAX_INPUTS}"
            )
        self._followed.follow(sorted(used))
        self._rendered_from = {item: value for item, value in known if item in used}
        return rendered

    def _all_read(self, rendered: Iterable[Rendered]) -> bool:
        """Whether all inputs have been read, including those that turned out not to exist."""
        return all(needed in self._rendered_from for result in rendered for needed in result.used)

    async def _write(self, template: Definition, output: bytes) -> None:
        try:
            await self._parts.directories.write(
                self._subject.alloc.id,
                template.target.folder,
                template.target.name,
                output,
                mode=template.mode,
                user=template.user,
            )
        except DirectoryError as cause:
            raise SetupError(
                f"template {template.name!r}: {cause.message}", recoverable=True
            ) from cause
        before = self._parts.written[self._key]
        outputs = {**before.outputs, template.name: before.digest(output)}
        self._parts.written[self._key] = msgspec.structs.replace(before, outputs=outputs)

    async def _try_write(self, template: Definition, output: bytes) -> bool:
        """Write a changed file. On failure, emit an event and keep the old file."""
        try:
            await self._write(template, output)
        except NomadError as cause:
            self._emit_event(cause.message)
            return False
        return True

    async def _save(self, kept: Memory) -> None:
        await self._state.save(saved_state.encode(kept))

    def _report_stale_files(self, results: Sequence[tuple[Definition, Rendered]]) -> None:
        """Report files that were not updated even though their inputs changed."""
        for template, result in results:
            if result.error:
                self._emit_event(f"Template {template.name!r} was not updated: {result.error}")
            elif result.missing:
                self._emit_event(
                    f"Template {template.name!r} was not updated: missing {self._describe_missing(result.missing)}"
                )

    def _describe_missing(self, missing: Sequence[Input]) -> str:
        """List the first few missing inputs, with the reasons they cannot be read."""
        known = [
            f"{item} ({problem})" if (problem := self._followed.problem(item)) else str(item)
            for item in missing[:_NAMED]
        ]
        omitted = len(missing) - len(known)
        return ", ".join(known) + (f" and {omitted} more" if omitted else "")

    def _emit_event(self, message: str) -> None:
        if message != self._last_message:
            self._last_message = message
            self._subject.say(message)


def _check_deployed(
    template: Definition, result: Rendered, has_builtin_vault: Callable[[], bool]
) -> None:
    """Each deployment changes services, files and leased secrets, so their changes would never end. Raises SetupError."""
    if template.change_mode != MODE:
        return
    for needed in result.used:
        if needed.kind in VAULT_KINDS and has_builtin_vault():
            continue
        if needed.kind not in ("variable", "variables", "key", "tree"):
            raise SetupError(
                f'template {template.name!r} with change_mode "deploy" reads {needed}, but can only read '
                "variables, keys and the built-in Vault, because other inputs can change with every deployment. "
                "Read them in a template with a different change_mode"
            )


def _longest(waits: Iterable[Wait]) -> Wait:
    return max(waits, key=lambda wait: wait.least_s, default=Wait(least_s=0.0, most_s=0.0))


def _variables(template: Definition, output: bytes) -> dict[str, str]:
    try:
        return parse(output.decode())
    except UnicodeDecodeError as cause:
        raise SetupError(
            f"template {template.name!r}: the environment variables are not valid UTF-8"
        ) from cause
    except EnvironmentFileError as cause:
        raise SetupError(f"template {template.name!r}: {cause}") from cause
