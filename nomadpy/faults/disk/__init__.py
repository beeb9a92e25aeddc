"""Disk fault injection: a FUSE file system that fails on command and loses unsynced data."""
