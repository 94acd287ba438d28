"""Size-limited tables, queues and budgets that give each party, such as a member, a fair share.

A party that exceeds its share loses its own entries or waits longer. Others are unaffected.
"""
