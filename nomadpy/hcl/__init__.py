"""HCL: parse text into a syntax tree with source positions."""
