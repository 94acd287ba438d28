"""The supply view: judges the committed supply chain facts in the order in which they happened."""
