"""The `mapreduce` command, its in-process coordinator, and its worker sessions."""
