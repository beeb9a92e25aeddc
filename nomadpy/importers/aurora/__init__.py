"""Configuration files of Apache Aurora."""
