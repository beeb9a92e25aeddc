"""`nomadpy cluster`: create a cluster, join one, and manage join tokens."""
