"""Data formats shared by all packages. This package does no I/O and reads no clock."""
