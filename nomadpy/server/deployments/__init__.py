"""Pure deployment logic. leader/deployment_watcher.py acts on the results."""
