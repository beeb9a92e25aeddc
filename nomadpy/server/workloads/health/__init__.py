"""Job health: one pure definition (assess.py), a cache for reads, the leader's record of changes, and the webhook."""
