"""Task templates: reading their inputs, rendering them, and writing the output."""
