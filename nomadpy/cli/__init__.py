"""The command-line interface. It talks to agents only over HTTP and defers heavy imports until a command needs them."""
