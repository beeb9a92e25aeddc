"""Template functions, with one module per topic. library.py combines them."""
