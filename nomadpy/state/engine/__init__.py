"""The storage engine: immutable tables, transactions, snapshots and watches."""
