"""Frameworks, which are external schedulers that launch tasks on offered resources."""
