"""The private parts of `serve`: an HTTP server in a thread of its own, and the calls of the user's function."""
