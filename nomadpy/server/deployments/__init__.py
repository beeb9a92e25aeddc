"""Decisions about deployments. Pure; leader/deployment_watcher.py carries them out."""
