"""Fail each host operation of a real task in turn. `python -m tests.support.step_faults --help` runs it by hand."""
