"""The ACL commands and `login`."""
