"""The server: handles RPCs, schedules jobs, and monitors nodes and deployments."""
