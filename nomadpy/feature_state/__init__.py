"""The replicated state of the features: a pure module for each, with its tables, commands, handlers and migrations."""
