"""Usage history on the servers: query parsing, merging of the clients' series, and the waste report."""
