"""Rules for products, notices, recalls and the members' decisions about goods."""
