"""Collectors of everything that programs can depend on. README.md explains the lists that they fill."""
