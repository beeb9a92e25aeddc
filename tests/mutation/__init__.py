"""Mutation testing of the safety rules: `./run mutate`. CONTRIBUTING.md explains how to use it."""
