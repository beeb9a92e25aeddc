"""Answer reads: consistency, blocking, filters, pages and visibility."""
