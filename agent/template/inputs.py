"""Compatibility alias for `nomadpy.jobspec.template.inputs`."""

from nomadpy.jobspec.template.inputs import *  # noqa: F403
