"""Units of time. As in Nomad's API, timestamps and durations are integers in nanoseconds."""

SECOND = 1_000_000_000
