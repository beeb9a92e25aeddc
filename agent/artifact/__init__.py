"""Download a task's artifacts into its directory before it first starts."""
