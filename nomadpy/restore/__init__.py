"""Restore a whole cluster, or one application, from its backups. Progress goes to the client's listener."""
