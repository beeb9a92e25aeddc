"""Decide a task group's count, both from its scaling policy and when its job is re-registered."""
