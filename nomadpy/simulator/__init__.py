"""A deterministic cluster simulator, with virtual time and a faulty network and disks, driven by one seed.

Real processes rarely hit bugs such as a crash between two writes, and almost never twice. Here, a seed reproduces them. Work
that the daemon does in threads runs inline, so data races are not found. TLS, sockets, fsync and processes are tested in
tests/integration, tests/raft/test_over_tls.py and tests/e2e.
"""
