"""Reports and traces of simulation runs."""
