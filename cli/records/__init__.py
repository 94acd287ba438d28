"""Commands for patient records and access to them."""
