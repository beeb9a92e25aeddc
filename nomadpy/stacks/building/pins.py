"""Choose the digest that each of a Compose project's registry images is pinned to."""

from collections.abc import Mapping
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from nomadpy.api_client.client import Client
from nomadpy.api_client.errors import ApiError, CliError
from nomadpy.api_client.settings import format_command
from nomadpy.api_client.views import views
from nomadpy.models.image_pins import (
    MAX_LOOKUPS,
    ImagePin,
    TagQueries,
    TagQuery,
    TagResult,
    pin_of,
    pins_of,
    registry_tag,
)
from nomadpy.runtime.clock import SystemClock
from nomadpy.runtime.printable import in_sentence, one_line
from nomadpy.runtime.units import SECOND
from nomadpy.stacks.building.private_images import PrivateImages
from nomadpy.stacks.deployed import StackState
from nomadpy.stacks.jobs import job_tasks


class ImageRequest(NamedTuple):
    """A task's `image`. max_age_s: how old a pin can be before its tag is resolved again, or None for no limit."""

    job_id: str
    task: str
    tag: str
    max_age_s: float | None = None


def deployed_pins(state: StackState) -> dict[str, ImagePin]:
    """Return the pin that each tag has in a stack, including those of removed services whose data remains."""
    running = (pin for job in state.specs for _, pin in pins_of(job))
    return {pin.tag: pin for pin in (*state.record.kept_pins.values(), *running)}


class Pinner:
    """Pins one deployment's images. Makes no registry request for an unchanged tag that has a pin. Methods raise CliError."""

    def __init__(
        self,
        client: Client,
        state: StackState,
        *,
        pull: bool = False,
        private: PrivateImages | None = None,
    ) -> None:
        """pull: resolve every tag again, and fail if that is impossible for one that was pinned.

        private: None if the deployment cannot use the user's Docker.
        """
        self._private = private
        self._client, self._state, self._pull = client, state, pull
        self._now_s = SystemClock.now_ns() // SECOND
        self._deployed = {task.name: task for job in state.specs for _, task in job_tasks(job)}
        self._unpinned: dict[str, dict[str, None]] = {}
        self.node_volumes: dict[str, list[str]] = {}
        """By tag, the VOLUME paths of the images that only a node has."""

    def kept_pins(self, requests: list[ImageRequest]) -> dict[str, ImagePin]:
        """Return the pins of the tasks whose tags are unchanged, without a registry request."""
        return {row.task: pin for row in requests if (pin := self._previous(row))}

    def pins(self, requests: list[ImageRequest]) -> dict[str, ImagePin]:
        """Return the pins by task. A tag that cannot be resolved has none, and produces a warning."""
        pins = self.kept_pins(requests)
        unpinned = [row for row in requests if row.task not in pins and self._is_deployed(row)]
        results = self._resolve(
            [
                TagQuery(tag=row.tag, job_id=row.job_id, task=row.task, running=True)
                for row in unpinned
            ]
        )
        skipped = set()
        for row, result in zip(unpinned, results, strict=True):
            if result.pins:
                pins[row.task] = self._adopt(row, result.pins)
            elif self._private and self._private.includes(row.tag):
                continue  # The nodes could not pull it, but the user now can.
            elif not (result.is_local and self._is_due(row, None)):
                skipped.add(row.task)
                if not result.is_local:
                    self._note_failure(row, None, result.problem)
        requests = [row for row in requests if row.task not in skipped]
        # As in Compose, a new service gets the image that its tag already has in the project.
        known = [*deployed_pins(self._state).values(), *pins.values()]
        by_tag = {pin.tag: replace(pin, adopted=False) for pin in known}
        pins = {row.task: by_tag[row.tag] for row in requests if row.tag in by_tag} | pins
        pins |= self._refreshed(requests, pins)
        if self._private:
            pins |= self._private.restored(pins)
            if not self._pull:
                self._private.report_unused_copies(pins.values())
        for problem, tags in self._unpinned.items():
            self._warn(
                f"Cannot pin {in_sentence(tags)} to a digest: {problem}. Until a later deployment does, "
                "restarts and other hosts may run another image."
            )
        return pins

    def _is_deployed(self, row: ImageRequest) -> bool:
        return row.task in self._deployed and registry_tag(self._deployed[row.task]) == row.tag

    def _previous(self, row: ImageRequest) -> ImagePin | None:
        if row.task in self._deployed:
            pin = pin_of(self._deployed[row.task])
            if pin is None and self._private:
                pin = self._private.adopt(row.tag, self._deployed[row.task])
        else:
            pin = self._state.record.kept_pins.get(row.task)
        return pin if pin and pin.tag == row.tag else None

    def _is_due(self, row: ImageRequest, pin: ImagePin | None) -> bool:
        if "@" in row.tag:
            return False
        age_s = max(0, self._now_s - (pin.resolved if pin else 0))
        return self._pull or (row.max_age_s is not None and age_s >= row.max_age_s)

    def _adopt(self, row: ImageRequest, running: list[ImagePin]) -> ImagePin:
        if len(running) > 1:
            job = next(
                j for j in self._state.specs for _, task in job_tasks(j) if task.name == row.task
            )
            hint = format_command(
                self._client.settings, "job restart", [job.id], namespace=job.namespace
            )
            self._warn(
                f'The replicas of "{row.task}" run different images of {row.tag}: '
                f"{in_sentence(pin.label for pin in running)}. The release uses the newest, {running[0].label}. "
                f"The other replicas switch when they restart. To do that now, run: {hint}"
            )
        return replace(running[0], resolved=self._now_s)

    def _refreshed(
        self, requests: list[ImageRequest], pins: Mapping[str, ImagePin]
    ) -> dict[str, ImagePin]:
        """Resolve the tags that are new or due, each once. As in Compose, the result applies to every service with that tag."""
        queries: dict[str, TagQuery] = {}
        for row in requests:
            pin = pins.get(row.task)
            if self._is_due(row, pin):
                known = pin.digest if pin else ""
                queries[row.tag] = TagQuery(
                    tag=row.tag, job_id=row.job_id, refresh=True, known=known
                )
            elif pin is None:
                queries.setdefault(row.tag, TagQuery(tag=row.tag, job_id=row.job_id))
        if queries:
            self._client.report(one_line(f"Resolving {in_sentence(queries)}"), "image")
        results: dict[str, TagResult] = {}
        for tag, query in queries.items():
            if self._private and (result := self._private.resolve(query, pins.values())):
                results[tag] = result
        on_nodes = {tag: query for tag, query in queries.items() if tag not in results}
        results |= zip(on_nodes, self._resolve(list(on_nodes.values())), strict=True)
        described, changed = {pin.key: pin for pin in pins.values()}, {}
        for row in (row for row in requests if row.tag in results):
            old, result = pins.get(row.task), results[row.tag]
            if not result.pins:
                self._note_failure(row, old, result.problem)
            elif old is None or old.digest != result.pins[0].digest:
                new = described.get(result.pins[0].key, result.pins[0])
                changed[row.task] = replace(new, resolved=self._now_s, adopted=False)
            elif result.pins[0].upload and not old.upload:
                # The nodes have lost their login.
                changed[row.task] = replace(result.pins[0], resolved=self._now_s, adopted=False)
        return changed

    def _note_failure(self, row: ImageRequest, old: ImagePin | None, problem: str) -> None:
        if old and old.upload and not self._private:
            problem += ". It was deployed with a `docker login`, which only `nomadpy up -pull` and `stack deploy -with-registry-auth` can use"
        if self._pull and (old or self._is_deployed(row)):
            raise CliError(
                one_line(
                    f"No jobs were changed: cannot check {row.tag} for a new image: {problem}."
                )
                + "\nTo deploy with the current images, omit -pull."
            )
        if old and row.max_age_s == 0:
            raise CliError(
                one_line(
                    f"No jobs were changed: cannot check {row.tag} for a new image: {problem}."
                )
                + "\nTo deploy with the current image, remove `pull_policy: always` or -resolve-image always."
            )
        if old:
            self._warn(
                f'Cannot check {row.tag} for a new image: {problem}. "{row.task}" keeps {old.label}.'
            )
        else:
            self._unpinned.setdefault(problem, {})[row.tag] = None

    def _resolve(self, queries: list[TagQuery]) -> list[TagResult]:
        results: list[TagResult] = []
        for start in range(0, len(queries), MAX_LOOKUPS):
            batch = queries[start : start + MAX_LOOKUPS]
            body, scope = (
                msgspec.to_builtins(TagQueries(tags=batch)),
                {"namespace": self._state.namespace},
            )
            try:
                rows = self._client.put(
                    "/v1/images/resolve", body, scope, doing="resolving image tags"
                )
            except ApiError as error:
                results += [TagResult(problem=error.body.strip()) for _ in batch]
            else:
                results += views(TagResult, rows)
        for query, result in zip(queries, results, strict=False):
            if result.volumes is not None:
                self.node_volumes[query.tag] = list(result.volumes)
        return results

    def _warn(self, message: str) -> None:
        self._client.warn(one_line(message))
