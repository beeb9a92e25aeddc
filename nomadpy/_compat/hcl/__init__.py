"""The HCL parser of release 7652b5c, whose tokens and syntax tree differ from those of `nomadpy.hcl`. Frozen."""
