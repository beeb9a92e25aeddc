"""Hand a release to the servers, and follow it."""
