"""Fault injection, and the checkers that judge its results. `nomadpy chaos` and jepsen-style/ both use it."""
