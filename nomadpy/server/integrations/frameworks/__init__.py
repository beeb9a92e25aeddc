"""Mesos frameworks: their API, event streams and resource offers."""
