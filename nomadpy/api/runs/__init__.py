"""Parse the requests of the routes that start runs and download their files."""
