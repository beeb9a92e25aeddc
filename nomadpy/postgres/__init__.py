"""PostgreSQL with failover, as an ordinary job. The daemon imports none of this."""
