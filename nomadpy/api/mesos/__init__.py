"""Mesos' v1 scheduler HTTP API, as an adapter over offers."""
