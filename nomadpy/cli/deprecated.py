"""Released names that take a command's `Call`. Only programs that import a former module load this."""

from __future__ import annotations

from collections.abc import Callable, Collection

from nomadpy.api_client.views import views
from nomadpy.cli.commands.importing import sources_of
from nomadpy.cli.core.command import Call
from nomadpy.cli.core.output import say
from nomadpy.cli.progress.stacks import conclude
from nomadpy.importers.inputs import Inputs
from nomadpy.importers.jobs.stack import JobText, Stack
from nomadpy.local.builds import ImageBuilder
from nomadpy.local.images import PushedImage, push_image
from nomadpy.models.jobs.job import JobListStub
from nomadpy.runtime.printable import one_line
from nomadpy.stacks.apply import Applied, CheckedStack
from nomadpy.stacks.building.conversion import ComposeConversion
from nomadpy.stacks.deployed import StackState
from nomadpy.stacks.plan import Scope, StackPlan, inspect_data, make_plan, plan_stack
from nomadpy.stacks.release import Deployer
from nomadpy.stacks.requests import Row
from nomadpy.stacks.rollout import stop_and_wait


def push(call: Call, local_tag: str, name: str, *, namespace: str = "") -> PushedImage:
    return push_image(call.client, local_tag, name, namespace=namespace)


def stop_jobs(call: Call, jobs: list[Row]) -> None:
    stop_and_wait(call.client, views(JobListStub, jobs))


class LocalImages(ImageBuilder):
    def __init__(self, call: Call, namespace: str) -> None:
        super().__init__(call.client, namespace, attached=True)


class Conversion(ComposeConversion):
    def __init__(self, call: Call, inputs: Inputs) -> None:
        super().__init__(call.client, sources_of(call, [], ""), inputs)


class Plan(StackPlan):
    def __init__(
        self,
        call: Call,
        state: StackState,
        stack: Stack,
        plans: list[tuple[JobText, Row]],
        removed: list[str],
    ) -> None:
        checked, scope = CheckedStack(stack, plans), Scope(True, state.jobs.keys() - set(removed))
        data = inspect_data(call.client, state, checked, scope)
        super().__init__(make_plan(state, checked, scope, data).changes, scope, state, checked)
        self._call = call

    def show(self) -> None:
        say(self.describe(verbose=self._call.options.on("verbose")))

    def show_losses(self) -> None:
        for loss in self.losses:
            say(one_line(f"{loss.job}: {loss}"))

    def check(self, *, from_files: bool = True) -> None:
        if not self._call.options.on("allow-data-loss"):
            self.check_losses(self._call.client.settings, from_files=from_files)


class StackRelease(Deployer):
    def __init__(
        self, call: Call, state: StackState, stack: Stack, keep: Collection[str] = ()
    ) -> None:
        self._call, scope = call, Scope(call.options.on("prune"), keep)
        super().__init__(call.client, StackPlan([], scope, state, CheckedStack(stack, [])))

    def apply(self, review: Callable[[Plan], None], rollback_to: int = 0) -> Applied:
        scope = self.plan.scope._replace(rollback_to=rollback_to)
        self.plan = plan_stack(self._client, self._state, self._stack, scope)
        review(Plan(self._call, self._state, self._stack, self.plan.checked.plans, self._removed))
        return self.submit(allow_data_loss=True)  # `review` has decided.

    def conclude(self, status: int) -> int:
        return conclude(self._call, self, status)
