"""The web UI's front end to the stack and database libraries. Agents run it in a worker process."""
