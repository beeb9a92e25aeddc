"""Run an exploration: record each request, search or replay its failures, and conclude."""

from collections.abc import Callable

from nomadpy.chaos.exploration.execution.attempter import Attempter
from nomadpy.chaos.exploration.execution.deployment import Deployment
from nomadpy.chaos.exploration.execution.injector import Injector
from nomadpy.chaos.exploration.execution.preview import Preview
from nomadpy.chaos.exploration.execution.unmasker import Unmasker
from nomadpy.chaos.exploration.replayer import Replayer
from nomadpy.chaos.exploration.scope import Progress, Scope
from nomadpy.chaos.exploration.search import Search


class Explorer:
    """`exploration` is usable at any time, also after an error or a cancellation.

    redeploy: replaces the preview with an empty one, and returns the scope with that one's addresses.
    """

    def __init__(self, scope: Scope, preview: Preview, redeploy: Callable[[], Scope]) -> None:
        self.progress = Progress()
        self._deployment = Deployment(scope, preview, redeploy, self.progress)
        self.exploration = self._deployment.exploration

    async def run(self) -> None:
        """Explore. Raises CliError if there can be no verdict."""
        deployment = self._deployment
        attempter = Attempter(deployment)
        unmasker = Unmasker(deployment, attempter)
        injector = Injector(deployment, attempter, unmasker)
        try:
            await deployment.attach()
            await deployment.record()
            if self.exploration.is_replay:
                await Replayer(deployment, injector).run()
            else:
                await Search(deployment, attempter, unmasker, injector).run()
            await deployment.conclude()
            self.exploration.is_complete = not self.exploration.error
        finally:
            self.exploration.suspects = deployment.judge.suspects()
            deployment.close()
