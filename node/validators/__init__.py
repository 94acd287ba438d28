"""Validator sets over time, and what happens if validators misbehave or are lost."""
