"""One module for each operation over SSH, with its options, its pure `make_plan`, and the class that applies the plan."""
