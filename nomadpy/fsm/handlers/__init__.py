"""One `apply_*` function for each of the core's commands, by subject. The annotation of its second parameter names the command."""
