"""The operations that the web UI shares with commands. Agents run them in a worker process."""
