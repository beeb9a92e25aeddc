"""The commands, one module or package per subject. They parse arguments and print results."""
