"""Set up this host: what `cluster init`, `join` and `address` do on the machine that they run on."""
