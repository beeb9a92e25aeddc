"""One typed function for each route that several libraries use. All raise CliError.

A namespace of None is the client's own, and "*" is all of them. optional: see `lookups.find`.
"""
