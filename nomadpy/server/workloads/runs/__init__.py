"""Runs of batch jobs: submitting and reading them, their retention, and notices of their results."""
