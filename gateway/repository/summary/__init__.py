"""`Patient/$summary`, which returns an International Patient Summary (IPS 2.0)."""
