"""Functions of templates, one module a subject; library.py puts them together."""
