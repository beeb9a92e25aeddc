"""The `top` command: metrics collection, table formatting, and the live screen."""
