"""Requests and replies with which the leader lets a follower schedule."""

from __future__ import annotations

import msgspec

from nomadpy.models.evaluation import Evaluation


class PlannerCheck(msgspec.Struct, frozen=True, kw_only=True):
    """What a follower needs to plan: the leader's release, and the log applied up to `index`."""

    build: str
    log_format: int
    index: int


class PlannerTypes(msgspec.Struct, frozen=True, kw_only=True):
    """The types of jobs that a follower schedules."""

    types: list[str]


class PlanBatch(msgspec.Struct, frozen=True, kw_only=True):
    """now_ns: the leader's clock, by which its broker delays evaluations. lane: number and count."""

    check: PlannerCheck
    evaluations: list[Evaluation]
    now_ns: int
    lane: tuple[int, int] | None


class PlannedBatch(msgspec.Struct, frozen=True, kw_only=True):
    """A decision for each evaluation; encoded, so that the leader can read them beside its event loop."""

    decisions: list[bytes]
