"""Two-level scheduling: resource offers, fair sharing between jobs and frameworks, and plans for accepted offers."""
