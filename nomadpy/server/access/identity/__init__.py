"""Authentication: ACL tokens, workload identities and node identities."""
