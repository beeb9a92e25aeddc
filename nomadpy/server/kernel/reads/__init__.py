"""The read path: consistency, blocking queries, filters, pagination and visibility."""
