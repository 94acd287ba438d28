"""Rules for principals, patients, proxies and their keys."""
