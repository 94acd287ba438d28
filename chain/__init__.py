"""The data formats that all packages share, which need no I/O or clock."""
