"""Read a job's logs from every client, and merge them by time."""
