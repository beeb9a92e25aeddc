"""A complete cluster on one machine, with certificates, real server and client processes, and a guided tour."""
