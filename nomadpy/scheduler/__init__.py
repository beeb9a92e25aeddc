"""The scheduler: takes an evaluation and a snapshot, and returns a Decision.

Pure, with no clock, randomness, or I/O of its own.
"""
