"""The `mapreduce` command and its flags."""
