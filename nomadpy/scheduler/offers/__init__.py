"""Two-level scheduling: who is offered what, what jobs leave to frameworks, and plans for accepted offers."""
