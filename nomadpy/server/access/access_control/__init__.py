"""ACL policies, roles and tokens."""
