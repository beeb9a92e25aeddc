"""Decide how to notify a task when its templates change. Pure."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from nomadpy.agent.template.definitions import Definition
from nomadpy.models.jobs.task_blocks import ChangeScript


class Reaction(msgspec.Struct, frozen=True, kw_only=True):
    """restart: one restart for all templates, which supersedes signals and scripts. splay_s: the maximum delay before acting."""

    restart: bool = False
    signals: list[str] = []
    scripts: list[ChangeScript] = []
    splay_s: float = 0.0


def reaction(changed: Sequence[Definition]) -> Reaction:
    """Return the combined reaction to simultaneous changes."""
    loud = [one for one in changed if one.change_mode != "noop"]
    splay_s = max((one.splay_s for one in loud), default=0.0)
    if any(one.change_mode == "restart" for one in loud):
        return Reaction(restart=True, splay_s=splay_s)
    signals = [one.change_signal for one in loud if one.change_mode == "signal"]
    scripts = [one.script for one in loud if one.change_mode == "script" and one.script]
    return Reaction(
        signals=list(dict.fromkeys(signals)),
        scripts=list({(s.command, tuple(s.args or ())): s for s in scripts}.values()),
        splay_s=splay_s,
    )
