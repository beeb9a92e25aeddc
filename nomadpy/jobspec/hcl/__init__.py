"""HCL job files: map blocks and attributes to the API's JSON."""
