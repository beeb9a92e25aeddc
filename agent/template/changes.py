"""Decide how to notify a task when its templates change. Pure."""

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
    active = [template for template in changed if template.change_mode != "noop"]
    splay_s = max((template.splay_s for template in active), default=0.0)
    if any(template.change_mode == "restart" for template in active):
        return Reaction(restart=True, splay_s=splay_s)
    signals = [template.change_signal for template in active if template.change_mode == "signal"]
    scripts = [
        template.script
        for template in active
        if template.change_mode == "script" and template.script
    ]
    return Reaction(
        signals=list(dict.fromkeys(signals)),
        scripts=list({(s.command, tuple(s.args or ())): s for s in scripts}.values()),
        splay_s=splay_s,
    )
