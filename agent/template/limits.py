"""Compatibility alias for `nomadpy.jobspec.template.limits`."""

from nomadpy.jobspec.template.limits import *  # noqa: F403
