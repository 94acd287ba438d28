"""The `medlock` command line, which prints results to stdout and all else to stderr."""
