"""Access control: parse ACL policies and evaluate what they allow. Pure."""
