"""Commands for the drug supply chain."""
