"""What one fact does to the goods.

These rules see facts in time order, and never a late one. `docs/reference/supply-rules.md`
describes them, and numbers the conventions that the comments refer to.
"""
