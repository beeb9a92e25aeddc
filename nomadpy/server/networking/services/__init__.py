"""Service discovery: registrations, and the tables for the nodes' proxies and DNS servers."""
