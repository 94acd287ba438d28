"""The supply chain's helpers: scanned codes, patient tags, recalls and phrases."""
